import { readFileSync, writeFileSync } from 'node:fs'
import type { Server } from 'node:http'
import { request } from 'node:http'
import { gzipSync } from 'node:zlib'
import express from 'express'
import fastify from 'fastify'
import { Hono } from 'hono'
import { afterAll, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { type Inspector, inspectorFor } from '../../../src/extensions/inspector/index.js'
import type { KeyPage } from '../../../src/extensions/inspector/keys.js'
import { openMemoryWal } from '../../../src/extensions/testing/index.js'
import { followWal, json, structured, type Wal } from '../../../src/index.js'
import { scratch, serve } from '../../helpers/inspector.js'
import { openLog } from '../../helpers/open-log.js'

const { directory, remove } = scratch()
let wal: Wal<unknown>
let inspector: Inspector
let server: Server
let url: string
beforeAll(async () => {
  wal = await openLog(directory, { encoding: json(), retention: { maxBytes: 1 << 30 } })
  await wal.appendEntries(
    Array.from({ length: 300 }, (_, n) => ({
      data: { order: n + 1, customer: { name: n % 2 ? 'Ann' : 'Ben Lee' } },
      timestamp: Date.UTC(2026, 0, 1) + n * 1000,
      ...(n === 7 ? { headers: { type: 'refund' } } : {}),
    })),
  )
  await wal.consumer('mailer').checkpoint(250)
  inspector = inspectorFor(wal, { allowChanges: true, retention: { maxBytes: 1 << 30 } })
  ;({ url, server } = await serve(inspector))
})
afterAll(async () => {
  inspector.close()
  server.close()
  await wal.close()
  remove()
})

const bearer = () => ({ authorization: `Bearer ${inspector.token}` })
const writeHeaders = () => ({ ...bearer(), 'x-walrus-inspector': '1' })
// biome-ignore lint/suspicious/noExplicitAny: the assertions check the shape.
const getJson = async (path: string): Promise<any> => (await fetch(url + path, { headers: bearer() })).json()

/** With a Host header that `fetch` would not send. */
function statusFor(headers: Record<string, string>): Promise<number> {
  return new Promise((resolve, reject) => {
    const outgoing = request(`${url}api/state`, { headers: { ...bearer(), ...headers } }, response => {
      response.resume()
      resolve(response.statusCode!)
    })
    outgoing.on('error', reject).end()
  })
}

describe('access control', () => {
  it("requires the token for everything but the page's files, and sets no cookie", async () => {
    const token = inspector.token!
    const statusOf = async (path: string, headers = {}) => {
      const response = await fetch(url + path, { headers })
      expect(response.headers.get('set-cookie')).toBeNull()
      return response.status
    }
    expect(token).toMatch(/^[\w-]{32,}$/)
    for (const path of ['', 'app.js', `?token=${token}`, `api/state?token=${token}`])
      expect(await statusOf(path)).toBe(200)
    for (const path of ['api/state', 'api/find?from=1', 'app.js/../api/state', `api/state?token=${token}x`])
      expect(await statusOf(path)).toBe(401)

    expect(await statusOf('api/state', bearer())).toBe(200)
    expect(await statusOf('api/state', { 'x-walrus-inspector': token, authorization: 'Basic YTpi' })).toBe(200)
    expect(await statusOf('api/state', { 'x-walrus-inspector': '1' })).toBe(401)
  })

  it('rejects unknown Host headers', async () => {
    expect(await statusFor({ host: 'localhost:80' })).toBe(200)
    expect(await statusFor({ host: '[::1]:8080' })).toBe(200)
    for (const host of ['evil.example', 'evil.example:80', '127.0.0.1.evil.example', 'localhost.evil.example'])
      expect(await statusFor({ host })).toBe(403)
    const named = inspectorFor(wal, { hosts: ['db1.internal'], token: false })
    const get = (host: string) => named.fetch(new Request(`http://${host}:9000/api/state`))
    expect((await get('db1.internal')).status).toBe(200)
    expect((await get('db2.internal')).status).toBe(403)
    named.close()
  })

  it('rejects non-loopback clients unless remote is set', async () => {
    const status = (remote: boolean) => {
      const own = inspectorFor(wal, { token: false, remote })
      const env = { incoming: { socket: { remoteAddress: '10.1.2.3' } } }
      const raw = new Request('http://localhost/api/state')
      return own({ req: { raw }, env }).then(response => response.status)
    }
    expect(await status(false)).toBe(403)
    expect(await status(true)).toBe(200)
  })

  it('rejects cross-origin POST requests', async () => {
    const post = (headers: Record<string, string>) => fetch(`${url}api/verify`, { method: 'POST', headers })
    expect((await post(bearer())).status).toBe(403)
    expect((await post({ ...writeHeaders(), origin: 'http://evil.example' })).status).toBe(403)
    expect((await post({ ...writeHeaders(), origin: url.slice(0, -1) })).status).toBe(202)
  })

  it('forbids external resources and framing', async () => {
    for (const path of ['', 'app.js', 'app.css', 'icon.svg', 'api/state', 'nowhere']) {
      const { headers } = await fetch(url + path, { headers: bearer() })
      const policy = headers.get('content-security-policy')!
      expect(policy).toContain("default-src 'none'; script-src 'self'; style-src 'self'")
      expect(policy).toContain("frame-ancestors 'none'")
      expect(policy).not.toMatch(/unsafe|\*|https?:/)
      expect(headers.get('x-content-type-options')).toBe('nosniff')
      expect(headers.get('referrer-policy')).toBe('no-referrer')
    }
    const page = await (await fetch(url, { headers: bearer() })).text()
    expect(page).not.toMatch(/<script(?![^>]* src="\.\/)/)
    expect(page).not.toMatch(/<style|https?:|style=|onclick/)
  })
})

describe('the page', () => {
  it('is less than 120 kB, compressed', async () => {
    let bytes = 0
    for (const name of ['', 'app.js', 'app.css', 'icon.svg']) {
      const response = await fetch(url + name, { headers: { ...bearer(), 'accept-encoding': 'gzip' } })
      expect(response.status).toBe(200)
      bytes += gzipSync(Buffer.from(await response.arrayBuffer()), { level: 9 }).length
    }
    expect(bytes).toBeGreaterThan(10_000)
    expect(bytes).toBeLessThan(120_000)
  })

  it('is served uncompressed to clients without Brotli', async () => {
    const plain = await fetch(`${url}app.css`, { headers: { ...bearer(), 'accept-encoding': 'identity' } })
    expect(plain.headers.get('content-encoding')).toBeNull()
    expect(await plain.text()).toBe(await (await fetch(`${url}app.css`, { headers: bearer() })).text())
  })

  it('returns 405 for other methods and 404 for unknown paths', async () => {
    expect((await fetch(url, { method: 'DELETE', headers: writeHeaders() })).status).toBe(405)
    expect((await fetch(`${url}made`, { headers: bearer() })).status).toBe(404)
    expect((await fetch(`${url}api/nothing`, { headers: bearer() })).status).toBe(404)
    expect((await fetch(url, { method: 'HEAD', headers: bearer() })).status).toBe(200)
  })
})

describe('API', () => {
  it('returns the state of the log and recent samples', async () => {
    const state = await getJson('api/state')
    expect(state).toMatchObject({
      directory: wal.directory,
      isWriter: true,
      ok: true,
      status: 'open',
      firstIndex: 1,
      committedIndex: 300,
      consumers: [{ name: 'mailer', checkpointIndex: 250, lagEntries: 50 }],
      segments: [{ firstIndex: 1, lastIndex: 300, epoch: 1, findings: [], sealed: false }],
      retention: { maxBytes: 1 << 30 },
      forecast: { limitBytes: 1 << 30 },
    })
    expect(state.freeBytes).toBeGreaterThan(0)
    await wal.append({ more: true })
    // The entry stays until the test ends, so that its sample has the same lag whenever it is taken.
    onTestFinished(() => wal.truncateAfter(300))
    // Sampling began with the first request, so earlier samples can be empty.
    const { samples } = await vi.waitFor(
      async () => {
        const current = await getJson('api/state')
        expect(current.samples.some(({ commits }: { commits: number }) => commits > 0)).toBe(true)
        return current
      },
      { timeout: 10_000 },
    )
    const busy = samples.filter(({ commits }: { commits: number }) => commits > 0)
    expect(busy).toMatchObject([{ entries: 1, commits: 1, lags: { mailer: 51 } }])
    expect(busy[0].commitMs.max).toBeGreaterThan(0)
    expect((await getJson(`api/state?since=${samples.at(-1).t + 1e6}`)).samples).toEqual([])
  })

  it('reads entries by range, index and time', async () => {
    const { entries, next } = await getJson('api/find?from=7&limit=3')
    expect(entries.map(({ index }: { index: number }) => index)).toEqual([7, 8, 9])
    expect(next).toBe(10)
    expect(entries[1]).toMatchObject({ kind: 'json', headers: { type: 'refund' }, omitted: 0 })
    expect(JSON.parse((await getJson('api/entry?index=300')).text)).toEqual({ order: 300, customer: { name: 'Ann' } })
    expect(await getJson('api/entry?index=301')).toMatchObject({ code: 'WAL_INDEX_OUT_OF_RANGE' })
    expect(await getJson('api/at?time=2026-01-01T00:00:09.500Z')).toEqual({ index: 11 })
    expect(await getJson('api/at?time=2030-01-01')).toEqual({ index: 301 })
    expect(await getJson('api/at?time=soon')).toMatchObject({ error: expect.stringContaining('2026-03-01T12:00Z') })
    expect(await getJson('api/find?from=-1')).toMatchObject({ error: expect.stringContaining("'from'") })
  })

  it.each([
    ['headers.type == "refund"', 1],
    ['text.contains("Ben Lee")', 150],
    ['data.customer.name == "Ann" && data.order > 290', 5],
    ['term == 0', 300],
    ['data.missing == 1', 0],
    ['data.constructor.name == "Object"', 0],
  ])('finds entries matching %s', async (filter, count) => {
    const found = await getJson(`api/find?from=1&limit=500&filter=${encodeURIComponent(filter)}`)
    expect([found.entries.length, found.next]).toEqual([count, 301])
  })

  it('rejects invalid filters and applies search and limit', async () => {
    for (const filter of ['process.env==1', 'data.order=1'])
      expect((await fetch(`${url}api/find?filter=${filter}`, { headers: bearer() })).status).toBe(400)
    expect((await getJson('api/find?search=BEN%20lee&filter=index<=4')).entries).toHaveLength(2)
    const limited = await getJson('api/find?from=1&limit=2&filter=term==0')
    expect([limited.entries.length, limited.next]).toEqual([2, 3])
  })

  it('runs a verification in the background', async () => {
    await fetch(`${url}api/verify`, { method: 'POST', headers: writeHeaders() })
    await expect.poll(async () => (await getJson('api/state')).verification.kind).toBe('done')
    expect((await getJson('api/state')).verification).toMatchObject({ report: { ok: true, entries: 300 } })
  })

  it('seeks a consumer only with allowChanges', async () => {
    const seek = (to: Inspector, query: string) =>
      to.fetch(new Request(`${url}api/seek?${query}`, { method: 'POST', headers: writeHeaders() }))
    const readOnly = inspectorFor(wal, { token: inspector.token! })
    expect((await seek(readOnly, 'consumer=mailer&to=1')).status).toBe(403)
    expect((await seek(inspector, 'consumer=nobody&to=1')).status).toBe(404)
    expect((await seek(inspector, 'consumer=mailer&to=soon')).status).toBe(400)
    expect((await seek(inspector, 'consumer=mailer&to=101&formerIndex=251&nextIndex=101')).status).toBe(200)
    expect(wal.consumers()[0]).toMatchObject({ checkpointIndex: 100, lagEntries: 200 })
    expect((await seek(inspector, 'consumer=mailer&to=end&formerIndex=101&nextIndex=301')).status).toBe(200)
    expect(wal.consumers()[0]).toMatchObject({ lagEntries: 0 })
    readOnly.close()
  })
})

describe('framework adapters', () => {
  const check = async (base: string) => {
    expect((await fetch(`${base}?token=${inspector.token}`)).status).toBe(200)
    expect((await fetch(`${base}api/state`)).status).toBe(401)
    const script = await fetch(`${base}app.js`, { headers: bearer() })
    expect(script.headers.get('content-type')).toBe('text/javascript; charset=utf-8')
    expect(await (await fetch(`${base}api/find?from=1&limit=1`, { headers: bearer() })).json()).toMatchObject({
      next: 2,
    })
    expect((await fetch(`${base}api/verify`, { method: 'POST', headers: writeHeaders() })).status).toBe(202)
  }

  it('mounts in Express and redirects to the trailing slash', async () => {
    const app = express()
    app.use(express.json())
    app.use('/tools/wal', inspector)
    const { url: root, server: own } = await serve(app)
    await check(`${root}tools/wal/`)
    const page = await fetch(`${root}tools/wal`, { headers: bearer(), redirect: 'manual' })
    expect([page.status, page.headers.get('location')]).toEqual([308, './wal/'])
    own.close()
  })

  it('mounts in Fastify', async () => {
    const app = fastify()
    app.all('/wal/*', inspector)
    const address = await app.listen({ port: 0, host: '127.0.0.1' })
    await check(`${address}/wal/`)
    await app.close()
  })

  it('mounts in Hono', async () => {
    const app = new Hono()
    app.all('/wal/*', inspector)
    const get = (path: string, init?: RequestInit) => app.request(`http://localhost/wal/${path}`, init)
    expect((await get(`?token=${inspector.token}`)).status).toBe(200)
    expect((await get('api/state')).status).toBe(401)
    expect(await (await get('api/find?from=1&limit=1', { headers: bearer() })).json()).toMatchObject({ next: 2 })
    expect((await get('api/verify', { method: 'POST', headers: writeHeaders() })).status).toBe(202)
  })

  it('mounts in node:http at a configured path', async () => {
    const below = inspectorFor(wal, { token: inspector.token!, path: '/wal' })
    const { url: root, server: own } = await serve(below)
    await check(`${root}wal/`)
    expect((await fetch(`${root}api/state`, { headers: bearer() })).status).toBe(404)
    below.close()
    own.close()
  })
})

describe('inspectorFor()', () => {
  it('lists keys in pages, and reports an unreadable last entry in its row', async () => {
    const { directory, remove } = scratch()
    const keyed = await openLog(directory, { encoding: json() })
    const keyOf = (n: number) => `order-${1000 + n}`
    await keyed.appendEntries(Array.from({ length: 200 }, (_, n) => ({ key: keyOf(n), data: keyOf(n), timestamp: n })))
    await keyed.append('damaged', { key: keyOf(1) })
    await keyed.append('second', { key: keyOf(0), timestamp: 777 })
    await keyed.rotate()
    const { path } = keyed.segments()[0]!
    await keyed.close()
    const bytes = readFileSync(path)
    bytes[bytes.indexOf('damaged')]! ^= 1
    writeFileSync(path, bytes)
    const follower = await followWal(directory, { encoding: json() })
    const other = inspectorFor(follower, { token: false })
    onTestFinished(() => {
      other.close()
      return follower.close().finally(remove)
    })
    const list = async (query: string) =>
      (await (await other.fetch(new Request(`http://localhost/api/keys?${query}`))).json()) as KeyPage

    const first = await list('')
    expect(first.keys.slice(0, 2)).toEqual([
      { key: keyOf(0), version: 2, index: 202, timestamp: 777 },
      { key: keyOf(1), error: expect.stringMatching(/checksum/i) },
    ])
    const second = await list(`after=${first.next}`)
    expect([...first.keys, ...second.keys].map(({ key }) => key)).toEqual(
      Array.from({ length: 200 }, (_, n) => keyOf(n)),
    )
    expect(second.next).toBeUndefined()
    expect((await list('prefix=order-119')).keys).toHaveLength(10)
  })

  it('supports followers, memory logs and structured payloads', async () => {
    const follower = await followWal(directory, { encoding: json() })
    const external = inspectorFor(follower, { token: false })
    const state = await (await external.fetch(new Request('http://localhost/api/state'))).json()
    expect(state).toMatchObject({
      isWriter: false,
      committedIndex: 300,
      readOnlyReason: expect.stringContaining('"walrus-wal inspect"'),
    })
    external.close()
    await follower.close()
    const memory = await openMemoryWal({ encoding: structured() })
    await memory.append(new Map([['a', 1n]]))
    const embedded = inspectorFor(memory, { token: false })
    const get = (path: string) =>
      embedded.fetch(new Request(`http://localhost/${path}`)).then(response => response.json())
    expect(await get('api/entry?index=1')).toMatchObject({ kind: 'text', text: "Map(1) { 'a' => 1n }" })
    expect(await get('api/state')).toMatchObject({ committedIndex: 1 })
    await memory.close()
    expect(await get('api/state')).toMatchObject({ status: 'closed', ok: false })
    expect(await get('api/entry?index=1')).toMatchObject({ code: 'WAL_CLOSED' })
    embedded.close()
    expect((await embedded.fetch(new Request('http://localhost/'))).status).toBe(410)
  })

  it('rejects invalid arguments', () => {
    expect(() => inspectorFor({} as never)).toThrow(TypeError)
    expect(() => inspectorFor(wal, { tokn: 'x' } as never)).toThrow(/has no option 'tokn'/)
    expect(() => inspectorFor(wal, { token: 'short' })).toThrow(/16 or more/)
    expect(() => inspectorFor(wal, { token: false, allowChanges: true })).toThrow(/only with a token/)
    expect(() => inspectorFor(wal, { hosts: ['http://x'] })).toThrow(/host names without port/)
  })
})
