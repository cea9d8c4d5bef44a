// Runs the inbox recipe with the loops that feed it, against real brokers.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { AckPolicy, jetstream, jetstreamManager } from '@nats-io/jetstream'
import { Redis } from 'ioredis'
import { expect, it, onTestFinished, vi } from 'vitest'
import { json, openWal } from 'walrus-wal'
import { killProcess, NatsServer } from '../helpers/jetstream/server.js'
import { range } from '../helpers/log-fixture.js'
import { requireTools } from '../helpers/machine.js'
import { runNode } from '../helpers/process.js'
import { startProgram } from '../helpers/program.js'
import { fromRoot } from '../helpers/project.js'
import { recipeCode, writeProgram } from '../helpers/samples/programs.js'
import { tempDirectory } from '../helpers/temp-directory.js'

const KILLS = 2
const PER_ROUND = 150
const WAIT = { timeout: 100_000 }

/** Kills the process at the 70th message, either before it is appended or between its commit and its acknowledgement. */
const killSwitch = `
  const fault = process.argv[2]
  const store = receive
  let calls = 0
  receive = async (id, message) => {
    const isDoomed = ++calls === 70
    if (isDoomed && fault === 'before') process.kill(process.pid, 'SIGKILL')
    const result = await store(id, message)
    if (isDoomed && fault === 'after') process.kill(process.pid, 'SIGKILL')
    console.log(result)
  }
`

function createBridge(file: string, driver: string) {
  const loop = readFileSync(fromRoot('examples/recipes', file), 'utf8')
    .replace(/^declare .*$/gm, '')
    .replace(/^import type \{ Redis/m, 'import { Redis')
  const cwd = writeProgram(recipeCode('inbox') + loop + killSwitch + driver)
  return {
    cwd,
    async crash(round: number) {
      const fault = round % 2 === 0 ? 'before' : 'after'
      const { ended, output } = await runNode(['main.mjs', fault], { cwd, timeoutMs: 100_000 })
      expect(ended, output).toBe('SIGKILL')
    },
    /** Returns the output. */
    async runUntil(isDone: () => Promise<boolean>) {
      const program = startProgram(cwd, 'main.mjs')
      await vi.waitUntil(() => program.child.exitCode !== null || isDone(), WAIT)
      expect(await program.kill(), program.stderr).toBe('SIGKILL')
      return program.stdout + program.stderr
    },
    async read() {
      await using inbox = await openWal(join(cwd, 'inbox'), { encoding: json<{ cents: number }>() })
      return (await inbox.replay().toArray()).map(({ data }) => data.cents)
    },
  }
}

const roundOf = (round: number) => range(round * PER_ROUND + 1, (round + 1) * PER_ROUND)
const ascending = (numbers: number[]) => numbers.toSorted((a, b) => a - b)

async function setUpRedis() {
  requireTools('redis-server')
  const directory = tempDirectory('redis')
  const path = join(directory, 'socket')
  const server = spawn('redis-server', ['--port', '0', '--unixsocket', path, '--save', ''], { stdio: 'ignore' })
  const redis = new Redis({ path, lazyConnect: true })
  onTestFinished(async () => {
    redis.disconnect()
    await killProcess(server)
    rmSync(directory, { recursive: true })
  })
  await once(server, 'spawn')
  await vi.waitUntil(() => existsSync(path), WAIT)
  await redis.xgroup('CREATE', 'payments', 'inbox', '0', 'MKSTREAM')
  // Only the last run claims, so every redelivered entry arrives after newer ones.
  const driver = `await consume(new Redis(${JSON.stringify({ path })}), 'payments', 'c' + process.pid, fault ? 1e9 : 0)`
  async function isDone() {
    const [group] = (await redis.xinfo('GROUPS', 'payments')) as unknown[][]
    const [[newestId] = []] = await redis.xrevrange('payments', '+', '-', 'COUNT', 1)
    const field = (name: string) => group![group!.indexOf(name) + 1]
    return field('pending') === 0 && field('last-delivered-id') === newestId
  }
  const send = (numbers: number[]) =>
    Promise.all(numbers.map(n => redis.xadd('payments', '*', 'json', `{"cents":${n}}`)))
  return { redis, send, isDone, bridge: createBridge('inbox-from-redis.ts', driver) }
}

it('stores each entry of a Redis consumer group once across kills and XAUTOCLAIM', async () => {
  const { send, isDone, bridge } = await setUpRedis()
  for (let round = 0; round < KILLS; round++) {
    await send(roundOf(round))
    await bridge.crash(round)
  }
  expect(await bridge.runUntil(isDone)).toContain('duplicate')
  const stored = await bridge.read()
  expect(ascending(stored)).toEqual(range(1, KILLS * PER_ROUND))
  expect(stored, 'entries were redelivered after newer ones').not.toEqual(ascending(stored))
})

it('reports pending Redis entries that were deleted before they were stored', async () => {
  const { redis, send, isDone, bridge } = await setUpRedis()
  const [first, second] = await send(roundOf(0))
  await bridge.crash(0)
  await redis.xtrim('payments', 'MAXLEN', PER_ROUND - 2)
  expect(await bridge.runUntil(isDone)).toContain(`possibly lost: ${first} ${second}\n`)
})

it('copies invalid Redis messages to another Redis stream, and goes on with the next', async () => {
  const { redis, send, isDone, bridge } = await setUpRedis()
  const invalid = ['{"cents":', '{"cents":"five"}', 'null', '\xff\xfe'].map(text => Buffer.from(text, 'latin1'))
  await send([1])
  const ids = await Promise.all(invalid.map(bytes => redis.xadd('payments', '*', 'json', bytes)))
  await send([2])

  const output = await bridge.runUntil(isDone)
  for (const id of ids) expect(output).toContain(`${id} is invalid`)
  expect(await bridge.read()).toEqual([1, 2])
  const copies = await redis.xrangeBuffer('payments:invalid', '-', '+')
  const bytesById = Object.fromEntries(copies.map(([, [, id, , bytes]]) => [String(id), bytes]))
  expect(bytesById).toEqual(Object.fromEntries(ids.map((id, i) => [id, invalid[i]])))
})

it('does not acknowledge an invalid Redis message that it cannot copy', async () => {
  const { redis, isDone, bridge } = await setUpRedis()
  await redis.set('payments:invalid', 'not a Redis stream')
  await redis.xadd('payments', '*', 'json', '{')
  await expect(bridge.runUntil(isDone)).rejects.toThrow('WRONGTYPE')
  expect(await isDone()).toBe(false)
})

it('stores each message of a JetStream durable consumer once across kills and a re-created JetStream stream', async () => {
  const server = await NatsServer.start()
  onTestFinished(() => server.remove())
  const connection = await server.connect()
  const manager = await jetstreamManager(connection)
  const send = (numbers: number[]) =>
    Promise.all(numbers.map(n => jetstream(connection).publish('payments', `{"cents":${n}}`)))
  async function createStream() {
    await manager.streams.add({ name: 'PAYMENTS', subjects: ['payments'] })
    // An hour, so that only the last run gets redeliveries.
    await manager.consumers.add('PAYMENTS', { durable_name: 'inbox', ack_policy: AckPolicy.Explicit, ack_wait: 3600e9 })
  }
  async function isDone() {
    const { num_pending, num_ack_pending } = await manager.consumers.info('PAYMENTS', 'inbox')
    return num_pending + num_ack_pending === 0
  }
  const bridge = createBridge(
    'inbox-from-jetstream.ts',
    `import { jetstream } from '@nats-io/jetstream'
    import { connect } from '@nats-io/transport-node'
    await consume(await jetstream(await connect({ servers: '127.0.0.1:${server.port}' })).consumers.get('PAYMENTS', 'inbox'), await openWal('invalid'))`,
  )
  await createStream()
  for (let round = 0; round < KILLS; round++) {
    await send(roundOf(round))
    await bridge.crash(round)
  }
  await manager.consumers.update('PAYMENTS', 'inbox', { ack_wait: 1e9 })
  expect(await bridge.runUntil(isDone)).toContain('duplicate')

  await manager.streams.delete('PAYMENTS')
  await createStream()
  for (const invalid of ['{', '{"cents":"five"}']) await jetstream(connection).publish('payments', invalid)
  await send(roundOf(KILLS))
  await bridge.runUntil(isDone)
  await using invalid = await openWal(join(bridge.cwd, 'invalid'))
  expect((await invalid.replay().toArray()).map(({ data }) => String(data))).toEqual(['{', '{"cents":"five"}'])
  const stored = await bridge.read()
  expect(ascending(stored)).toEqual(range(1, (KILLS + 1) * PER_ROUND))
  expect(stored, 'messages were redelivered after newer ones').not.toEqual(ascending(stored))
})
