// Runs the program of docs/guides/store-and-forward.md against Express with its default limits.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import express from 'express'
import { transformSync } from 'rolldown/utils'
import { expect, it, onTestFinished, vi } from 'vitest'
import { json, openWal } from 'walrus-wal'
import { serve } from '../../examples/demo.js'
import { range } from '../contract/fixture.js'
import { assertBuildIsFresh, fromRoot } from '../helpers/project.js'

/** About 6 MiB, which is more than the buffer holds. */
const COUNT = 6000
const INVALID = 2500
const OVERSIZED = 4100

/** A source that continues after the last stored reading. */
const driver = `
  const url = process.argv[2]
  const previous = await openWal('buffer', { encoding: json() })
  const first = previous.lastIndex + 1
  await previous.close()
  await forward(async function* () {
    for (let number = first; number <= ${COUNT}; number++)
      yield { number, samples: Array(number === ${OVERSIZED} ? 30_000 : 250).fill(123) }
  }())
`

async function startSink() {
  const state = { mode: 'up', refused: 0, stored: new Set<number>(), onStored: () => {} }
  const app = express().set('env', 'test')
  app.get('/sign-in', (_, response) => void response.send('Please sign in'))
  app.use((request, response, next) => {
    if (state.mode === 'up') return next()
    state.refused++
    if (state.mode === 'signed-out') response.redirect('/sign-in')
    else if (state.mode === 'unavailable') response.sendStatus(503)
    else request.socket.destroy()
  })
  app.post('/', express.json(), (request, response) => {
    const numbers = (request.body as { number: number }[]).map(({ number }) => number)
    if (numbers.includes(INVALID)) return void response.sendStatus(400)
    for (const number of numbers) state.stored.add(number)
    state.onStored()
    response.sendStatus(204)
  })
  const server = await serve(app)
  onTestFinished(() => void server[Symbol.dispose]())
  return Object.assign(state, { url: server.url })
}

it('delivers everything through an outage, a sign-in redirect, rejected records and kills', async () => {
  assertBuildIsFresh()
  // Inside the repository, so that the imports resolve.
  mkdirSync(fromRoot('build'), { recursive: true })
  const cwd = mkdtempSync(fromRoot('build/forwarder-'))
  onTestFinished(() => rmSync(cwd, { recursive: true }))
  const program = /```ts\n(.*?)```/s.exec(readFileSync(fromRoot('docs/guides/store-and-forward.md'), 'utf8'))![1]!
  writeFileSync(join(cwd, 'main.mjs'), transformSync('main.ts', program + driver).code)
  const sink = await startSink()
  const start = () => {
    const child = spawn(process.execPath, ['main.mjs', sink.url], { cwd, stdio: ['ignore', 'ignore', 'inherit'] })
    onTestFinished(() => void child.kill('SIGKILL'))
    return { kill: () => void child.kill('SIGKILL'), ended: once(child, 'close') }
  }
  const refuse = (mode: string, requests: number) => {
    Object.assign(sink, { mode, refused: 0 })
    return vi.waitUntil(() => sink.refused >= requests, { timeout: 60_000 })
  }

  for (const mode of ['unavailable', 'disconnected', 'signed-out']) {
    const { kill, ended } = start()
    await refuse(mode, 11)
    kill()
    expect(await ended).toEqual([null, 'SIGKILL'])
  }
  // Killed after the sink has stored a request, and before the forwarder learns of it.
  sink.mode = 'up'
  for (const count of [500, 2000, 3500]) {
    const { kill, ended } = start()
    sink.onStored = () => void (sink.stored.size >= count && kill())
    expect(await ended).toEqual([null, 'SIGKILL'])
  }
  // The last process outlasts an outage.
  sink.onStored = () => {}
  const { ended } = start()
  await refuse('signed-out', 11)
  sink.mode = 'up'
  expect(await ended).toEqual([0, null])

  expect([...sink.stored]).toEqual(range(1, COUNT).filter(number => number !== INVALID && number !== OVERSIZED))
  await using rejected = await openWal(join(cwd, 'rejected'), { encoding: json<{ number: number }>() })
  const letters = await rejected.replay().toArray()
  expect(new Set(letters.map(({ data }) => data.number))).toEqual(new Set([INVALID, OVERSIZED]))
})
