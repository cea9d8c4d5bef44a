import type { WalConsumer } from '../../../src/common/types/consumers.js'
import type { Entry } from '../../../src/common/types/entries.js'
import type { Wal } from '../../../src/common/types/log.js'
import type { Chunk } from '../../../src/common/types/reading.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { type Clock, systemClock } from '../../../src/util/clock.js'
import { type LogOptions, openLog } from '../open-log.js'

/** Opens a text log on a simulated disk. */
export async function open(
  options: LogOptions = {},
  { fs = new SimulatedFileSystem(), clock = systemClock }: { fs?: SimulatedFileSystem; clock?: Clock } = {},
): Promise<{ wal: Wal<string>; fs: SimulatedFileSystem }> {
  return { wal: await openLog(fs, { clock, ...options }), fs }
}

/** Appends `count` entries in separate commits. The payload of entry n is `e<n>`. */
export async function fill(wal: Wal<string>, count: number): Promise<void> {
  for (let i = 0; i < count; i++) await wal.append(`e${wal.lastIndex + 1}`)
}

/** Reads and checkpoints chunks through `index`. Returns the delivered indexes. */
export async function readUntil(consumer: WalConsumer<string>, index: number): Promise<number[]> {
  const seen: number[] = []
  for await (const chunk of consumer.chunks()) {
    seen.push(...indexes(chunk))
    await consumer.checkpoint(chunk.lastIndex)
    if (chunk.lastIndex >= index) break
  }
  return seen
}

/** Runs the consumer until `index` is processed. Returns the delivered indexes. */
export async function runUntil(consumer: WalConsumer<string>, index: number): Promise<number[]> {
  const stop = new AbortController()
  const seen: number[] = []
  const running = consumer.run(entries => void seen.push(...indexes(entries)), { signal: stop.signal })
  await Promise.race([consumer.waitForProcessed(index), running])
  stop.abort()
  await running
  return seen
}

export function indexes(chunk: Chunk<unknown> | readonly Entry<unknown>[]): number[] {
  return chunk.map(({ index }) => index)
}

export function range(from: number, to: number): number[] {
  return Array.from({ length: to - from + 1 }, (_, i) => from + i)
}
