import { onTestFinished } from 'vitest'
import {
  openStateStore,
  type ProcessOptions,
  type StateStore,
  type StateTransaction,
} from '../../../src/extensions/state-store/index.js'
import {
  type MemoryWalOptions,
  openMemoryWal,
  type SimulatedFileSystem,
} from '../../../src/extensions/testing/index.js'
import {
  type Encoding,
  type Entry,
  json,
  openWal,
  type ReadableWal,
  type Wal,
  type WalOptions,
} from '../../../src/index.js'
import { fakeLogger } from '../../helpers/fake-logger.js'

export type Log = Wal<unknown>
export type Step = (entry: Entry<unknown>, tx: StateTransaction) => void

const defaults = () => ({ encoding: json(), logger: fakeLogger().logger, reserveBytes: 0, segmentMaxBytes: 2 ** 16 })

/** A log whose disk has crashed cannot be closed cleanly. */
export function closeAfterTest<C extends { close(): Promise<void> }>(closable: C): C {
  onTestFinished(() => closable.close().catch(() => undefined))
  return closable
}

export async function memoryLog(options?: MemoryWalOptions & { encoding?: Encoding<unknown> }) {
  return closeAfterTest(await openMemoryWal({ ...defaults(), ...options }))
}

export async function logAt(fileSystem: SimulatedFileSystem | undefined, path: string, options?: WalOptions) {
  return closeAfterTest(await openWal(path, { ...defaults(), fileSystem, ...options }))
}

export async function storeOn(changelog: Log, output?: Log): Promise<StateStore> {
  return closeAfterTest(await openStateStore(changelog, { output }))
}

/** A store, and an input with the numbers from 1 to `entries`. */
export async function setUp(entries = 0, outputOptions?: MemoryWalOptions) {
  const [input, changelog, output] = [await memoryLog(), await memoryLog(), await memoryLog(outputOptions)]
  await feed(input, entries)
  return { input, changelog, output, store: await storeOn(changelog, output) }
}

export const upTo = (last: number) => Array.from({ length: last }, (_, i) => i + 1)

export async function feed(log: Log, entries: number, key?: string): Promise<void> {
  await Promise.all(upTo(entries).map(number => log.append(number, { key })))
}

export async function dataOf(log: ReadableWal<unknown>): Promise<unknown[]> {
  return (await log.replay().toArray()).map(({ data }) => data)
}

export const stateOf = (reader: Pick<StateStore, 'entries'>) => Object.fromEntries(reader.entries())

export function increment(tx: StateTransaction): void {
  tx.set('n', (tx.get('n') ?? 0) + 1)
}

/** A lost or repeated transaction shows in the output, which must be 1, 2, 3 and so on. */
export function issueNumber(tx: StateTransaction): void {
  increment(tx)
  tx.emit(tx.get('n'))
}

/** Stands for synchronous work. */
export function block(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms)
}

export const SMALL_BATCHES = { maxEntryBytes: 2 ** 16, maxBatchBytes: 2 ** 16 }

/** emit() does not count headers, so an output with `SMALL_BATCHES` refuses these results only at the commit. */
export function emitTooMuch(tx: StateTransaction): void {
  for (const _ of upTo(20)) tx.emit(0, { headers: { padding: 'x'.repeat(4000) } })
}

export const count: Step = (_entry, tx) => issueNumber(tx)

/** Processes the input up to its present end. */
export async function catchUp(
  store: StateStore,
  input: Log,
  step = count,
  { name = 'job', ...options }: ProcessOptions & { name?: string } = {},
): Promise<void> {
  const stop = new AbortController()
  const { signal } = stop
  const running = store.process(input, name, step, { ...options, signal })
  try {
    await Promise.race([running, input.waitForProcessed(name, input.lastIndex, { signal })])
  } finally {
    stop.abort()
    await running
  }
}
