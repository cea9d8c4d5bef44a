import { health } from '../../../../src/api/health.js'
import { WalError } from '../../../../src/common/errors.js'
import type { WalFollower } from '../../../../src/common/types/log.js'
import type { Finding } from '../../../../src/common/types/reports.js'
import { inspectWal } from '../../../../src/extensions/admin/inspect.js'
import { SimulatedFileSystem } from '../../../../src/extensions/testing/simulated.js'
import { follow } from '../../../../src/file-backend/follow.js'
import { repairWal } from '../../../../src/integrity/repair.js'
import { verifyWith } from '../../../../src/integrity/verify.js'
import { ImmediateClock } from '../../../helpers/immediate-clock.js'
import { ManualClock } from '../../../helpers/manual-clock.js'
import { Violation } from '../../../helpers/model/violation.js'
import { DIRECTORY } from '../harness.js'
import type { Files } from './mutations.js'
import { encoding, keyOf, openAt } from './snapshots.js'

const EXPECTED_CODES: ReadonlySet<string> = new Set([
  'WAL_CORRUPT',
  'WAL_UNSUPPORTED_VERSION',
  'WAL_MISMATCH',
  'WAL_NOT_FOUND',
  'WAL_INDEX_OUT_OF_RANGE',
])

/** The number of entries that a tool read, or its error. */
type Outcome = { entries: number } | { code: string; message: string }

/** Opens, follows, inspects, verifies and repairs a corrupt directory. Throws a `Violation` on invalid behavior. */
export async function checkDirectory(files: Files, known: ReadonlySet<string>): Promise<void> {
  const total = [...files.values()].reduce((sum, { length }) => sum + length, 0)
  const disk = () => restore(files, total)
  const own = await disk()
  let firstIndex = 1
  let isReported = false
  const opened = await attempt('openWal', async () => {
    const wal = await openAt(DIRECTORY, own)
    firstIndex = wal.firstIndex
    return readAll(
      wal,
      known,
      () => (isReported = health(wal).reasons.some(reason => reason.includes('has met corruption'))),
    )
  })
  await attempt('followWal', async () => readFollower(await disk(), known))
  await attempt('inspectWal', async () => void (await inspectWal(DIRECTORY, { fileSystem: await disk() })))
  const findings = await verify(await disk())
  agree(opened, findings, { firstIndex, isReported })
  for (const strategy of ['salvage', 'truncate-at-damage'] as const)
    await attempt(`repairWal, ${strategy}`, async () => repairAndRead(await disk(), strategy, known))
}

async function restore(files: Files, total: number): Promise<SimulatedFileSystem> {
  const fs = new SimulatedFileSystem()
  await fs.createDirectory(DIRECTORY)
  await fs.syncDirectory('/')
  for (const [path, bytes] of files) fs.place(path, bytes)
  let budget = 200 * total + (64 << 20)
  fs.slow = operation => {
    if (operation.kind === 'read') budget -= (operation.length ?? 0) + 512
    if (budget < 0) throw new Violation('read budget exceeded, probably an endless loop')
    return undefined
  }
  return fs
}

async function attempt(tool: string, work: () => Promise<number | void>): Promise<Outcome> {
  try {
    return { entries: (await work()) ?? 0 }
  } catch (error) {
    if (error instanceof Violation) throw new Violation(`${tool}: ${error.message}`)
    if (error instanceof WalError && EXPECTED_CODES.has(error.code)) return { code: error.code, message: error.message }
    const { stack } = (error instanceof WalError && error.cause instanceof Error ? error.cause : error) as Error
    throw new Violation(`${tool}: unexpected error: ${stack}`)
  }
}

async function readAll(wal: WalFollower<string>, known: ReadonlySet<string>, onEnd?: () => void): Promise<number> {
  let entries = 0
  try {
    let next = wal.firstIndex
    for await (const entry of wal.replay({ skipGaps: true })) {
      if (!known.has(keyOf(entry))) throw new Violation(`phantom entry ${entry.index}: ${entry.data.slice(0, 20)}`)
      if (entry.index < next) throw new Violation(`entry ${entry.index} after ${next - 1}`)
      next = entry.index + 1
      entries++
    }
    onEnd?.()
    return entries
  } finally {
    await wal.close().catch(() => undefined)
  }
}

async function readFollower(fs: SimulatedFileSystem, known: ReadonlySet<string>): Promise<number> {
  const { wal } = await follow(DIRECTORY, { encoding: encoding(), fileSystem: fs }, new ImmediateClock())
  return readAll(wal as WalFollower<string>, known)
}

/** Returns the findings, or undefined if the format version is unsupported. */
async function verify(fs: SimulatedFileSystem): Promise<readonly Finding[] | undefined> {
  let findings: readonly Finding[] | undefined
  const config = { fs, clock: new ManualClock(), pause: () => Promise.resolve(), options: {} }
  const outcome = await attempt('verifyWal', async () => {
    const report = await verifyWith(DIRECTORY, config)
    findings = report.findings
    return report.entries
  })
  const backwards = findings?.find(({ firstIndex = 0, lastIndex = firstIndex }) => lastIndex < firstIndex)
  if (backwards !== undefined) throw new Violation(`verifyWal reported an inverted range: ${JSON.stringify(backwards)}`)
  if ('code' in outcome && outcome.code === 'WAL_CORRUPT')
    throw new Violation(`verifyWal threw instead of reporting a finding: ${outcome.message}`)
  return findings
}

/** Whether a finding is worse than a torn write, a declared gap or one corrupt manifest slot. */
function isCorruption({ kind, message }: Finding): boolean {
  return kind !== 'gap' && kind !== 'torn' && !(kind === 'manifest' && message.includes('the other slot is used'))
}

/** Checks that opening and replaying fails exactly if verifyWal() finds corruption. */
function agree(
  opened: Outcome,
  findings: readonly Finding[] | undefined,
  { firstIndex, isReported }: { firstIndex: number; isReported: boolean },
): void {
  if (findings === undefined) return
  const hard = findings.filter(isCorruption)
  // verifyWal() also checks the truncated entries that the oldest segment still holds. A replay can start after them.
  const relevant = hard.filter(({ lastIndex = Infinity }) => lastIndex >= firstIndex)
  // durability.md: "A read can pass a damaged commit that holds no entries", and health() then fails.
  const missed = relevant.find(({ message }) => !(isReported && message.endsWith('durable data; no entry is missing.')))
  if ('entries' in opened && missed !== undefined)
    throw new Violation(`openWal reads ${opened.entries} entries, verifyWal finds: ${missed.kind}: ${missed.message}`)
  if ('code' in opened && opened.code === 'WAL_CORRUPT' && hard.length === 0)
    throw new Violation(`verifyWal found no corruption, but openWal or replay failed: ${opened.message}`)
}

async function repairAndRead(
  fs: SimulatedFileSystem,
  strategy: 'salvage' | 'truncate-at-damage',
  known: ReadonlySet<string>,
): Promise<number> {
  const output = '/repaired'
  const { keptEntries } = await repairWal(DIRECTORY, { strategy, dryRun: false, output, fileSystem: fs })
  const entries = await readAll(await openAt(output, fs), known)
  if (entries !== keptEntries)
    throw new Violation(`repairWal reported ${keptEntries} entries, but its output has ${entries}`)
  const { findings } = await verifyWith(output, {
    fs,
    clock: new ManualClock(),
    pause: () => Promise.resolve(),
    options: {},
  })
  // Repair declares the entries that it dropped as gaps.
  const undeclared = findings.find(({ kind }) => kind !== 'gap')
  if (undeclared !== undefined) throw new Violation(`the repaired log is corrupt: ${undeclared.message}`)
  return entries
}
