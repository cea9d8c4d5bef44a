/* No request may throw into the application that embeds the inspector. Vitest fails on an unhandled rejection. */
import { once } from 'node:events'
import type { RequestListener } from 'node:http'
import { connect } from 'node:net'
import express from 'express'
import fastify from 'fastify'
import { Hono } from 'hono'
import { expect, it, onTestFinished } from 'vitest'
import { type Inspector, inspectorFor } from '../../../src/extensions/inspector/index.js'
import fc from '../../helpers/fast-check.js'
import { serve } from '../../helpers/inspector.js'
import { openLog } from '../../helpers/open-log.js'

const TOKEN = 'a-token-that-is-long-enough-0123456789'

const pieces = ['/', '//', '/wal', '/wal/', '..', '\\', '%', '%00', '%ff', 'é', '[', '@', ':', '?', '#', '*', 'http://']
const routes = [
  'api/state',
  'api/entry?index=',
  'api/find?filter=',
  'api/versions?key=',
  'api/standings?indexes=',
  '__proto__',
  `?token=${TOKEN}`,
]
const text = fc
  .array(fc.constantFrom(...pieces, ...routes, '1', 'localhost'), { maxLength: 5 })
  .map(all => all.join(''))
const requests = fc.record({
  method: fc.constantFrom('GET', 'GET', 'HEAD', 'POST', 'DELETE', 'OPTIONS'),
  target: fc.tuple(fc.constantFrom('', '/', '/wal', '/wal/'), text).map(parts => parts.join('') || '/'),
  headers: fc.record(
    {
      host: fc.oneof({ arbitrary: fc.constant('localhost'), weight: 4 }, text),
      authorization: fc.oneof(fc.constant(`Bearer ${TOKEN}`), text),
      origin: text,
      'accept-encoding': text,
      'x-walrus-inspector': text,
    },
    { requiredKeys: ['host', 'authorization'] },
  ),
})
const get = (target: string) => ({ method: 'GET', target, headers: { host: 'localhost', authorization: '' } })
const examples = ['//', '/wal//', '//[', 'http://[', '*'].map(target => [get(target)] as [ReturnType<typeof get>])

async function openInspector(): Promise<Inspector> {
  const wal = await openLog()
  await wal.append('entry')
  const inspector = inspectorFor(wal, { token: TOKEN })
  onTestFinished(() => wal.close().finally(inspector.close))
  return inspector
}

/** Writes the request as it is, which no HTTP client would, and resolves with the status. */
async function send(url: string, { method, target, headers }: { method: string; target: string; headers: object }) {
  const socket = connect(Number(new URL(url).port), '127.0.0.1')
  const lines = Object.entries(headers).map(([name, value]) => `${name}: ${value}\r\n`)
  socket.write(`${method} ${target} HTTP/1.1\r\n${lines.join('')}connection: close\r\n\r\n`, 'latin1')
  return Number((await socket.toArray()).join('').split(' ')[1])
}

async function listen(listener: RequestListener): Promise<string> {
  const { url, server } = await serve(listener)
  onTestFinished(() => void server.close())
  return url
}

const hosts: Record<string, (inspector: Inspector) => Promise<RequestListener> | RequestListener> = {
  'node:http': inspector => inspector,
  Express: inspector => express().set('env', 'test').use('/wal', inspector).use(inspector),
  Fastify: async inspector => {
    const app = fastify().all('/wal/*', inspector).all('/*', inspector)
    await app.ready()
    return (request, response) => app.routing(request, response)
  },
}

it.each(Object.entries(hosts))('answers every request under %s', async (_, host) => {
  const url = await listen(await host(await openInspector()))
  const property = fc.asyncProperty(requests, async request => {
    expect(await send(url, request)).toBeLessThan(500)
  })
  await fc.assert(property, { numRuns: 150, examples })
})

it('answers every request under Hono and through fetch()', async () => {
  const inspector = await openInspector()
  const app = new Hono().all('/wal/*', inspector).all('/*', inspector)
  const property = fc.asyncProperty(requests, async ({ method, target, headers }) => {
    const url = `http://${headers.host}${target}`
    expect((await inspector.fetch({ method, url, headers: new Headers(headers) })).status).toBeLessThan(500)
    const parsable = new Request(`http://localhost/${target.replace(/^\//, '')}`, { method, headers })
    expect((await app.fetch(parsable)).status).toBeLessThan(500)
  })
  await fc.assert(property, { numRuns: 150, examples })
})

it('leaves a response alone that the host has already sent', async () => {
  const inspector = await openInspector()
  let closed: Promise<unknown> | undefined
  const url = await listen((request, response) => {
    inspector(request, response)
    closed = once(response.writeHead(503).end(), 'close')
  })
  expect(await send(url, get('/'))).toBe(503)
  await closed
})
