import { onTestFinished } from 'vitest'
import { json } from '../../../src/codec/encodings/encoding.js'
import type { ConsumerOptions, RunOptions } from '../../../src/common/types/consumers.js'
import type { Entry } from '../../../src/common/types/entries.js'
import type { Wal } from '../../../src/common/types/log.js'
import type { Logger } from '../../../src/common/types/opening.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { ManualClock } from '../manual-clock.js'
import { type LogOptions, openLog } from '../open-log.js'
import { turns, until } from '../waiting.js'
import { indexes, range } from './logs.js'

/** Closes the log when the test ends. */
export function keep<L extends { close(): Promise<void> }>(log: L): L {
  onTestFinished(() => log.close())
  return log
}

export const MODES = [{}, { concurrency: 4 }]
export const quickly = { minDelayMs: 1, maxDelayMs: 1 }

/** A log with one batch of `count` entries. The payload of entry n is `e<n>`. */
export async function filled(count: number, options: LogOptions = {}): Promise<Wal<string>> {
  const wal = keep(await openLog(undefined, options))
  if (count > 0) await wal.appendBatch(range(1, count).map(n => `e${n}`))
  return wal
}

/** A log with a batch of each of the given sizes. */
export async function withBatches(...sizes: number[]): Promise<Wal<string>> {
  const wal = keep(await openLog())
  for (const size of sizes) await wal.appendBatch(Array(size).fill('e'))
  return wal
}

/** A JSON log whose upcast throws for the payload 'bad'. */
export function withUndecodable() {
  const upcast = (value: unknown) => {
    if (value === 'bad') throw new Error('undecodable')
    return value as string
  }
  return openLog(undefined, { encoding: json<string>({ upcast }) }).then(keep)
}

/** Starts a run that records its calls and its retry delays. The handler throws if `fails` returns true. */
export function start(
  wal: Wal<string>,
  options: RunOptions<string>,
  fails = (_indexes: number[], _call: number) => false,
) {
  const consumer = wal.consumer('view')
  const calls: number[][] = []
  const delays: number[] = []
  consumer.on('retry', ({ delayMs }) => delays.push(delayMs))
  const running = consumer.run(entries => {
    calls.push(indexes(entries))
    if (fails(indexes(entries), calls.length)) throw new Error('rejected')
  }, options)
  const sizes = () => calls.map(({ length }) => length)
  return {
    consumer,
    calls,
    sizes,
    delays,
    running,
    caughtUp: () => Promise.race([consumer.waitForCaughtUp(), running]),
  }
}

/** Ends the backoff of the next retry. */
export async function retryOnce(clock: ManualClock, { calls, delays }: ReturnType<typeof start>): Promise<void> {
  const count = calls.length
  clock.advance(delays.at(-1)!)
  await until(() => calls.length > count)
  await turns()
}

/** A log whose retries wait until the test advances the clock, and a sink that is down until the test says otherwise. */
export async function outage(logOptions: LogOptions = {}) {
  const clock = new ManualClock()
  const wal = keep(await openLog(undefined, { clock, ...logOptions }))
  const sink = { isDown: true, calls: [] as number[][], times: [] as number[], onCall: (): unknown => undefined }
  const given = { skipped: [] as number[], delays: [] as number[] }

  const run = (options: RunOptions<string>, consumerOptions?: ConsumerOptions<string>) => {
    const consumer = wal.consumer('sender', consumerOptions)
    consumer.on('skip', ({ index }) => given.skipped.push(index))
    consumer.on('retry', ({ delayMs }) => given.delays.push(delayMs))
    const send = async (entries: readonly Entry<string>[]) => {
      sink.calls.push(indexes(entries))
      sink.times.push(clock.monotonic())
      await sink.onCall()
      if (sink.isDown) throw new Error('HTTP 503')
    }
    void consumer.run(send, { onError: 'retry', ...options })
    return consumer
  }
  /** Appends one batch, with an entry for each age in milliseconds. */
  const append = (...ages: number[]) =>
    wal.appendEntries(ages.map(age => ({ data: 'event', key: 'acme', timestamp: clock.now() - age })))
  const pass = async (delayMs: number) => {
    clock.advance(delayMs)
    await turns(30)
  }
  clock.advance(1_000_000)
  return { wal, clock, sink, ...given, run, append, pass }
}

/** A log whose retries wait until the test advances the clock, and a sink in which the keys of `down` fail. */
export async function keysDown(down: string[], logOptions: LogOptions = {}) {
  const fs = new SimulatedFileSystem()
  const clock = new ManualClock()
  const open = async (disk = fs) => keep(await openLog(disk, { clock, ...logOptions }))
  const sink = { down: new Set(down), sent: [] as number[] }
  const send = ([entry]: readonly Entry<string>[]) => {
    if (sink.down.has(entry!.key!)) throw new Error('HTTP 503')
    sink.sent.push(entry!.index)
  }

  const run = (wal: Wal<string>, options: RunOptions<string> = {}, consumerOptions: ConsumerOptions<string> = {}) => {
    const consumer = wal.consumer('hooks', consumerOptions)
    return { consumer, running: consumer.run(send, { concurrency: 4, onError: 'retry', ...options }) }
  }
  const sentAll = async (count: number) => {
    await until(() => sink.sent.length >= count)
    await turns(10)
  }
  const revive = () => {
    sink.down.clear()
    sink.sent = []
    clock.advance(10_000)
  }
  return { fs, clock, open, wal: await open(), sink, run, sentAll, revive }
}

/** Appends `count` entries that alternate between the keys. */
export function fillKeys(wal: Wal<string>, count: number, keys: string[], data = 'hook') {
  return wal.appendEntries(range(0, count - 1).map(n => ({ key: keys[n % keys.length], data })))
}

/** Appends ten entries, each with its own key and segment. */
export async function fillTenSegments(wal: Wal<string>, firstKey: string): Promise<void> {
  for (const key of [firstKey, ...range(2, 10).map(n => `up-${n}`)]) {
    await wal.append('hook', { key })
    await wal.rotate()
  }
}

export const odd = (count: number) => range(1, count).map(n => 2 * n - 1)

export function recordingLogger() {
  const lines: string[] = []
  const note = (level: string) => (_: object, message?: string) => void lines.push(`${level}: ${message}`)
  const logger: Logger = { debug: note('debug'), info: note('info'), warn: note('warn'), error: note('error') }
  return { lines, logger }
}
