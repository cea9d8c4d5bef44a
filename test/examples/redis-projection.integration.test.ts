// Runs examples/projections/redis-view.ts on a real server.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { Redis } from 'ioredis'
import { beforeAll, expect, it, onTestFinished, vi } from 'vitest'
import { json, openWal } from 'walrus-wal'
import { requireTools } from '../helpers/machine.js'
import { runNode } from '../helpers/process.js'
import { compileExamples } from '../helpers/samples/compile-examples.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { spawnInstance, writeInstance } from './view-instance.js'

let compiled: string
let program: string

beforeAll(async () => {
  requireTools('redis-server')
  compiled = await compileExamples('redis-projection')
  program = writeInstance(compiled, 'redis-view')
})

/** A log, and a server that keeps only what SAVE has stored. */
async function setUp() {
  const cwd = tempDirectory('redis-view')
  const path = join(cwd, 'socket')
  const launch = () =>
    spawn('redis-server', ['--port', '0', '--unixsocket', path, '--save', ''], { cwd, stdio: 'ignore' })
  let server = launch()
  const redis = new Redis({ path, maxRetriesPerRequest: null, retryStrategy: () => 10 }).on('error', () => {})
  const wal = await openWal(join(cwd, 'data/shop-sales'), { encoding: json() })

  async function kill() {
    server.kill('SIGKILL')
    await once(server, 'exit')
  }
  onTestFinished(async () => {
    redis.disconnect()
    await Promise.all([kill(), wal.close()])
    rmSync(cwd, { recursive: true })
  })
  await redis.ping()

  const options = { cwd, env: { REDIS_URL: path } }
  return {
    wal,
    redis,
    options,
    start: (name: string) => spawnInstance(program, name, options),
    sell: (count: number, key = 'ada') =>
      wal.appendEntries(Array(count).fill({ key, data: { item: 'tea', quantity: 1 } })),
    async crash() {
      await kill()
      server = launch()
    },
    /** Returns the customer's total once the view has reached the index. */
    async sold(key = 'ada', index = wal.lastIndex) {
      const position = await wal.entryId(index)
      await vi.waitUntil(async () => (await redis.get('sold-1:position')) === position, {
        timeout: 60_000,
        interval: 10,
      })
      return Number(await redis.hget(`sold-1:customer:${key}`, 'tea'))
    },
  }
}

it('reads its own write in each run, and erases a deleted customer', async () => {
  const { wal, redis, options, sell } = await setUp()
  await Promise.all([sell(3, 'customer-7'), sell(1, 'gone')])
  for (const key of ['customer-7', 'gone']) await wal.deleteKey(key, { type: 'Erased' })
  await wal.close()

  vi.stubEnv('REDIS_URL', options.env.REDIS_URL)
  onTestFinished(() => void vi.unstubAllEnvs())
  for (const tea of [2, 4]) {
    const outcome = await runNode([join(compiled, 'projections/redis-view.js')], {
      cwd: options.cwd,
      timeoutMs: 60_000,
    })
    expect(outcome).toEqual({ ended: 0, output: `{ tea: '${tea}' }\n` })
  }
  expect(await redis.keys('*gone')).toEqual([])
})

it('counts each sale once with two instances, through dropped connections, a kill and lost commits', async () => {
  const { redis, start, sell, crash, sold } = await setUp()
  const [first, second] = [start('a'), start('b')]
  await sell(1)
  await sold()
  await redis.save()

  for (let round = 1; round <= 40; round++) {
    await sell(250)
    if (round % 10 === 5) await sold()
    if (round % 3 === 0) await redis.call('CLIENT', 'KILL', 'TYPE', 'normal')
    if (round === 16) await crash()
    if (round === 26) expect(await first.kill()).toEqual([null, 'SIGKILL'])
  }
  expect(await sold()).toBe(10_001)

  // Nothing is appended after this loss.
  await crash()
  expect(await sold()).toBe(10_001)
  expect(second.output).toContain('view is behind its checkpoint')
})

it('does not start over if only its position was deleted', async () => {
  const { redis, start, sell, sold } = await setUp()
  const instance = start('a')
  await sell(3)
  await sold()
  await redis.del('sold-1:position')
  await sell(2)
  await vi.waitUntil(() => /no position|view is behind/.test(instance.output), { timeout: 60_000 })
  expect(instance.output).toContain('has totals but no position')
  expect(await redis.hget('sold-1:customer:ada', 'tea')).toBe('3')

  await redis.del('sold-1:customer:ada')
  expect(await sold()).toBe(5)
})

it('repeats no part of a batch while it retries an invalid sale in it', async () => {
  const { wal, start, sell, sold } = await setUp()
  await sell(1)
  await wal.appendEntries([1, 0.5].map(quantity => ({ key: 'ada', data: { item: 'tea', quantity } })))
  const instance = start('a')
  await vi.waitUntil(() => instance.output.includes('attempt: 2'), { timeout: 60_000 })
  expect(await sold('ada', 1)).toBe(1)
})
