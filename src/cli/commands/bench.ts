import { realpath } from 'node:fs/promises'
import { join } from 'node:path'
import type { WalOptions } from '../../common/types/opening.js'
import { systemClock } from '../../util/clock.js'
import { withClosing } from '../../util/promises.js'
import { byteCount, wholeNumber } from '../support/parse.js'
import { note, print, printJson, tableText } from '../support/print.js'
import { type Context, UsageError } from '../support/run.js'
import { openScratchLog, withScratch } from '../support/scratch.js'
import { countText } from '../support/text.js'

interface Row {
  sync: string
  /** Append latency with one writer. */
  p50Ms: number
  p99Ms: number
  /** Appends per second with concurrent writers. */
  perSecond: number
}

const CASES: readonly { sync: string; options: WalOptions }[] = [
  { sync: 'always', options: {} },
  { sync: 'every 50 ms', options: { sync: { intervalMs: 50 } } },
  { sync: 'never', options: { sync: 'never' } },
]
const WRITERS = 100
const BAR_WIDTH = 30

/** Measures temporary logs inside `directory` and deletes them afterward. */
export async function run(
  [directory]: [string],
  { seconds, size, json }: { seconds: string; size: string; json?: boolean },
  context: Context,
): Promise<void> {
  const duration = (wholeNumber('--seconds', seconds) ?? 2) * 1000
  const entryBytes = byteCount('--size', size)!
  if (entryBytes > 16 << 20) throw new UsageError(`--size must be at most 16M, got '${size}'`)
  const data = Buffer.alloc(entryBytes, 'walrus')
  if (duration === 0) throw new UsageError('--seconds must be at least 1')
  const rows: Row[] = []
  await withScratch(await realpath(directory), 'bench', async scratch => {
    for (const [at, { sync, options }] of CASES.entries()) {
      if (context.showsProgress) note(`sync ${sync} ...`)
      rows.push({
        sync,
        ...(await measure(join(scratch, String(at)), options, { data, duration, signal: context.signal })),
      })
    }
  })
  await (json ? printJson(rows, context) : print(plot(rows), context))
}

interface Load {
  data: Buffer
  duration: number
  signal: AbortSignal
}

async function measure(path: string, options: WalOptions, load: Load): Promise<Omit<Row, 'sync'>> {
  const wal = await openScratchLog(path, options)
  const append = () => wal.append(load.data)
  return withClosing(wal, async () => {
    const latencies = await measureLatency(append, load)
    const perSecond = await measureThroughput(append, load)
    return { p50Ms: percentile(latencies, 0.5), p99Ms: percentile(latencies, 0.99), perSecond }
  })
}

/** Returns the sorted latencies of sequential appends, in milliseconds. */
async function measureLatency(append: () => Promise<number>, { duration, signal }: Load): Promise<number[]> {
  const times: number[] = []
  const end = systemClock.monotonic() + duration
  for (let now = systemClock.monotonic(); now < end; now = systemClock.monotonic()) {
    signal.throwIfAborted()
    await append()
    times.push(systemClock.monotonic() - now)
  }
  return times.sort((a, b) => a - b)
}

async function measureThroughput(append: () => Promise<number>, { duration, signal }: Load): Promise<number> {
  let count = 0
  const start = systemClock.monotonic()
  const writer = async () => {
    while (systemClock.monotonic() - start < duration) {
      signal.throwIfAborted()
      await append()
      count++
    }
  }
  await Promise.all(Array.from({ length: WRITERS }, writer))
  return Math.round(count / ((systemClock.monotonic() - start) / 1000))
}

function percentile(sorted: readonly number[], share: number): number {
  return Number((sorted[Math.min(sorted.length - 1, Math.floor(sorted.length * share))] ?? 0).toFixed(3))
}

function plot(rows: readonly Row[]): string {
  const fastest = Math.max(...rows.map(({ perSecond }) => perSecond))
  const cells = rows.map(({ sync, p50Ms, p99Ms, perSecond }) => [
    sync,
    `${p50Ms} ms`,
    `${p99Ms} ms`,
    countText(perSecond),
    '█'.repeat(Math.max(1, Math.round((perSecond / fastest) * BAR_WIDTH))),
  ])
  return tableText(['sync', 'p50', 'p99', `appends/s (${WRITERS} writers)`, ''], cells, [1, 2, 3])
}
