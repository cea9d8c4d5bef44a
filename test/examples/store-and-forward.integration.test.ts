import { type ChildProcess, fork } from 'node:child_process'
import { once } from 'node:events'
import { readdirSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { json } from 'node:stream/consumers'
import { beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { verifyWal } from '../../src/extensions/admin/index.js'
import { json as jsonEncoding, openWal } from '../../src/index.js'
import { serve } from '../helpers/http-server.js'
import { Mount } from '../helpers/kernel/fixtures.js'
import { requireRoot } from '../helpers/machine.js'
import { compileExamples } from '../helpers/samples/compile-examples.js'
import { type Message, writeSensorProgram } from './sensor.js'

requireRoot('mount')

/** The example's `maxBytes`, plus the allowance in docs/guides/retention.md for one consumer. */
const LIMIT_BYTES = 2 ** 20 + (256 + 32 + 8) * 1024
const DISK_BYTES = 4 << 20
/** About 13 MiB on disk. */
const COUNT = 30_000

let example: string
beforeAll(async () => {
  example = writeSensorProgram(await compileExamples('store-and-forward'))
})

/** Allocated bytes. Reads the newest files first, so that a segment and the one that replaced it never both count. */
function directoryBytes(path: string): number {
  const stats = statSync(path, { throwIfNoEntry: false })
  if (!stats?.isDirectory()) return (stats?.blocks ?? 0) * 512
  const names = readdirSync(path).sort().reverse()
  return names.reduce((sum, name) => sum + directoryBytes(join(path, name)), 0)
}

/** Starts the sink and the disk, and samples the size of the log's directory until the test ends. */
async function setUp(whenFull: string) {
  const disk = Mount.memory(`${DISK_BYTES}`)
  const directory = join(disk.path, 'buffer')
  const state = { acceptsUpTo: 0, next: 1, lost: 0, gaps: [] as number[], peakBytes: 0, events: [] as string[] }
  const receive = (first: number, last: number) => {
    if (first > state.next) state.gaps.push(state.next)
    const added = Math.max(0, last + 1 - state.next)
    state.next += added
    return added
  }
  const sink = await serve(async (request, response) => {
    const message = (await json(request).catch(() => undefined)) as Message | undefined
    if (message === undefined || state.next > state.acceptsUpTo) return void response.writeHead(503).end()
    if ('lost' in message) state.lost += receive(message.lost.firstIndex, message.lost.lastIndex)
    else for (const { data } of message.readings) receive(data.number, data.number)
    response.writeHead(204).end()
  })
  const sampler = setInterval(() => {
    state.peakBytes = Math.max(state.peakBytes, directoryBytes(directory))
  }, 1)
  let child: ChildProcess
  let exited: Promise<unknown[]>
  const start = (count: number) => {
    state.events = []
    child = fork(example, [directory, sink.url, whenFull, `${count}`], { execArgv: [] })
    child.on('message', event => state.events.push(String(event)))
    exited = once(child, 'close')
    return exited
  }
  const kill = async () => {
    child.kill('SIGKILL')
    await exited
  }
  const waitFor = async (condition: () => boolean) => {
    await expect.poll(() => condition() || child.exitCode !== null, { timeout: 60_000, interval: 5 }).toBe(true)
    expect(child.exitCode).toBeNull()
  }
  onTestFinished(async () => {
    clearInterval(sampler)
    await kill()
    sink[Symbol.dispose]()
    await disk.remove()
  })
  return { directory, ballast: join(disk.path, 'ballast'), state, start, kill, waitFor }
}

describe.each([
  ['pause', "paused for consumer 'uplink'"],
  ['drop-oldest', 'dropped entries'],
])("the store-and-forward example with whenFull: '%s'", (whenFull, fullEvent) => {
  it('survives a long outage, kills and a full disk within its disk budget', async () => {
    const { directory, ballast, state, start, kill, waitFor } = await setUp(whenFull)
    const isFull = () => state.events.some(event => event.startsWith(fullEvent))
    const deliverMore = async () => {
      state.acceptsUpTo = state.next + 3000
      await waitFor(() => state.next > state.acceptsUpTo)
    }

    // The outage outlasts the budget and two processes.
    for (let run = 0; run < 2; run++) {
      void start(Infinity)
      await waitFor(isFull)
      await kill()
    }
    // Kills while entries are being appended, delivered and deleted.
    for (let run = 0; run < 3; run++) {
      void start(Infinity)
      await deliverMore()
      await kill()
    }
    // Another program takes all free space, and the process starts, forwards and is killed on the full disk.
    for (let run = 0; run < 2; run++) {
      rmSync(ballast, { force: true })
      expect(() => writeFileSync(ballast, Buffer.alloc(DISK_BYTES))).toThrow(/ENOSPC/)
      void start(Infinity)
      await waitFor(isFull)
      await deliverMore()
      await kill()
    }
    rmSync(ballast)

    const { lastIndex } = (await verifyWal(directory)).segments.at(-1)!
    const count = Math.max(COUNT, lastIndex + 3000)
    state.acceptsUpTo = Infinity
    expect(await start(count)).toEqual([0, null])
    expect(state).toMatchObject({ next: count + 1, gaps: [] })
    expect(state.lost > 0).toBe(whenFull === 'drop-oldest')
    expect(state.peakBytes).toBeGreaterThan(LIMIT_BYTES / 2)
    expect(state.peakBytes).toBeLessThanOrEqual(LIMIT_BYTES)
    // close() does not wait for retention, so the last delivered segments may only be deleted after the next open.
    const retention = { maxBytes: 2 ** 20, deleteConsumed: true, holdForConsumers: ['uplink'] }
    const wal = await openWal(directory, { encoding: jsonEncoding(), retention })
    await expect.poll(() => directoryBytes(directory), { timeout: 60_000 }).toBeLessThan(LIMIT_BYTES / 2)
    await wal.close()
    expect((await verifyWal(directory)).findings).toEqual([])
  })
})
