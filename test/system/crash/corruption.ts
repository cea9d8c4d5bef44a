import { text } from '../../../src/codec/encodings/encoding.js'
import { WalError } from '../../../src/common/errors.js'
import { sizes } from '../../../src/common/tuning.js'
import type { Encoding } from '../../../src/common/types/entries.js'
import type { Wal } from '../../../src/common/types/log.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { Random } from '../../../src/extensions/testing/simulation/random.js'
import { openWith } from '../../../src/file-backend/open.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { seedRandomBytes } from './determinism.js'
import { DIRECTORY } from './harness.js'
import { POLICIES, type PolicyName, type PolicyOptions } from './workload.js'

export interface CorruptionOutcome {
  corruptions: number
  failures: string[]
}

const EXPECTED_CODES: ReadonlySet<string> = new Set(['WAL_CORRUPT', 'WAL_UNSUPPORTED_VERSION', 'WAL_MISMATCH'])
const MAX_FAILURES = 5

/** Number of entries in the last commit of the test log. */
const LAST_COMMIT = 2

/**
 * Flips one bit at a time throughout the files of a log, and zeroes entire headers. Opening and replaying must return
 * the original data or a `WalError`. After an unclean shutdown, only the last commit may be discarded as torn.
 */
export async function sweepCorruption(policy: PolicyName, seed: number, stride: number): Promise<CorruptionOutcome> {
  const restore = seedRandomBytes(seed)
  const outcome: CorruptionOutcome = { corruptions: 0, failures: [] }
  try {
    await sweep(outcome, { policy, seed, stride, isClosed: true })
    if ('sync' in POLICIES[policy] && POLICIES[policy].sync === 'always')
      await sweep(outcome, { policy, seed, stride, isClosed: false })
  } finally {
    restore()
  }
  return outcome
}

interface Sweep {
  policy: PolicyName
  seed: number
  stride: number
  isClosed: boolean
}

async function sweep(outcome: CorruptionOutcome, { policy, seed, stride, isClosed }: Sweep): Promise<void> {
  const fs = new SimulatedFileSystem({ seed })
  const written = await writeLog(fs, policy, isClosed)
  const allowed = isClosed ? [written] : [written, written.slice(0, -LAST_COMMIT)]
  const random = new Random(seed)
  const log = isClosed ? 'a closed log' : 'an open log'
  for (const path of await listFiles(fs)) {
    const bytes = fs.contents(path)
    // Reserve files are never read and are much larger than the log, so sample them sparsely.
    const apart = /\/reserve-\d$/.test(path) ? bytes.length / 4 : stride
    for (let at = random.below(apart); at < bytes.length; at += 1 + random.below(2 * apart - 1)) {
      // Most zero bytes are padding or preallocated space.
      if (bytes[at] === 0 && random.below(8) > 0) continue
      const bit = random.below(8)
      const what = `bit ${bit} of byte ${at} of ${path} flipped in ${log}`
      await check(outcome, what, allowed, withFlippedBit(fs, path, at, 1 << bit))
      if (outcome.failures.length >= MAX_FAILURES) return
    }
    await check(outcome, `first page of ${path} zeroed in ${log}`, allowed, withZeroedHeader(fs, path))
  }
}

async function writeLog(fs: SimulatedFileSystem, policy: PolicyName, isClosed: boolean): Promise<string[]> {
  const wal = await open(fs, policy)
  const written: string[] = []
  for (let segment = 0; segment < 3; segment++) {
    const data = Array.from({ length: 6 }, (_, i) => `${segment} ${i} `.padEnd(9 + 37 * i, 'x'))
    await wal.append(data[0]!)
    await wal.appendBatch(data.slice(1, 6 - LAST_COMMIT))
    const transaction = wal.transaction()
    for (const one of data.slice(6 - LAST_COMMIT)) transaction.append(one)
    await transaction.commit()
    written.push(...data)
    if (segment < 2) await wal.rotate()
  }
  if (isClosed) await wal.close()
  return written
}

function open(fs: SimulatedFileSystem, policy?: PolicyName): Promise<Wal<string>> {
  const encoding = text() as unknown as Encoding<never, unknown>
  const { dsync = true, ...options } = { ...(policy && (POLICIES[policy] as PolicyOptions)), encoding, fileSystem: fs }
  return openWith(DIRECTORY, options, new ManualClock(), { ...sizes, dsync }) as unknown as Promise<Wal<string>>
}

async function listFiles(fs: SimulatedFileSystem): Promise<string[]> {
  const names = (await fs.list(DIRECTORY)).filter(name => name !== 'consumers')
  return names.map(name => `${DIRECTORY}/${name}`).sort()
}

function withFlippedBit(fs: SimulatedFileSystem, path: string, at: number, mask: number): SimulatedFileSystem {
  const copy = fs.crashImage({ seed: 1 })
  const bytes = copy.contents(path)
  bytes[at]! ^= mask
  copy.place(path, bytes)
  return copy
}

function withZeroedHeader(fs: SimulatedFileSystem, path: string): SimulatedFileSystem {
  const copy = fs.crashImage({ seed: 1 })
  const bytes = copy.contents(path)
  copy.place(path, bytes.fill(0, 0, Math.min(4096, bytes.length)))
  return copy
}

async function check(
  outcome: CorruptionOutcome,
  what: string,
  allowed: readonly string[][],
  fs: SimulatedFileSystem,
): Promise<void> {
  outcome.corruptions++
  const found: string[] = []
  try {
    const wal = await open(fs)
    for await (const { data } of wal.replay()) found.push(data)
    if (allowed.some(written => written.join() === found.join())) return
    outcome.failures.push(`${what}: ${found.length} entries read, ${allowed[0]!.length} written`)
  } catch (error) {
    if (error instanceof WalError && EXPECTED_CODES.has(error.code)) return
    outcome.failures.push(`${what}: ${error instanceof Error ? error.stack : error}`)
  }
}
