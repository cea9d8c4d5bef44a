import type { WalOptions } from '../../src/common/types/opening.js'
import type { RecoveryReport } from '../../src/common/types/reports.js'
import type { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { WalError } from '../../src/index.js'
import { openBytes } from '../helpers/open-log.js'
import { type Files, type Image, restore } from '../helpers/segments/image.js'
import type { Written } from '../helpers/small-log.js'

/** The acceptable outcomes for a corrupt log: all entries, a WalError, or a reported torn write. */
export type Outcome =
  | { kind: 'intact' }
  | { kind: 'rejected'; error: WalError; read: number }
  | { kind: 'torn'; read: number; report: RecoveryReport }

/** Silent data loss, a wrong entry, or an error other than WalError. */
class Violation extends Error {}

/** Opens and replays a corrupt log. Throws a Violation if the outcome is not acceptable. */
export async function checkOutcome(
  files: Files,
  { entries }: Pick<Image, 'entries'>,
  options: WalOptions = {},
): Promise<Outcome> {
  const fs = await restore(files)
  const read: Written[] = []
  try {
    const report = await readInto(fs, read, options)
    assertPrefix(read, entries)
    if (read.length === entries.length) return { kind: 'intact' }
    if (report.discardedFromIndex === read.length + 1) return { kind: 'torn', read: read.length, report }
    if (endsAtCommitBoundary(report)) return { kind: 'torn', read: read.length, report }
    throw new Violation(`${read.length} of ${entries.length} entries, and no error: ${JSON.stringify(report)}`)
  } catch (error) {
    if (error instanceof Violation) throw error
    if (!(error instanceof WalError)) throw new Violation('no WalError', { cause: error })
    assertPrefix(read, entries)
    return { kind: 'rejected', error, read: read.length }
  }
}

/** After a crash without a watermark, a file truncated exactly at a commit boundary looks intact. */
function endsAtCommitBoundary({ clean, discardedBytes }: RecoveryReport): boolean {
  return !clean && discardedBytes === 0
}

async function readInto(fs: SimulatedFileSystem, read: Written[], options: WalOptions): Promise<RecoveryReport> {
  const wal = await openBytes(fs, { dsync: false, ...options })
  try {
    for await (const { index, data, checksum } of wal.replay()) read.push({ index, data: String(data), checksum })
    if (read.length > 0 && wal.lastIndex !== read.at(-1)!.index) throw new Violation(`lastIndex is ${wal.lastIndex}`)
    return wal.recoveryReport
  } finally {
    // An error here would hide the outcome.
    await wal.close().catch(() => undefined)
  }
}

function assertPrefix(read: readonly Written[], entries: readonly Written[]): void {
  read.forEach((entry, i) => {
    const wanted = entries[i]
    const isSame = wanted?.index === entry.index && wanted.data === entry.data && wanted.checksum === entry.checksum
    if (!isSame) throw new Violation(`entry ${i + 1} is ${JSON.stringify(entry)} instead of ${JSON.stringify(wanted)}`)
  })
}

/** Checks each corrupted image and counts the outcomes. A failure names the image. */
export async function sweep(
  corruptions: Iterable<{ name: string; files: Files }>,
  image: Pick<Image, 'entries'>,
  check: (outcome: Outcome, name: string) => void = () => undefined,
  options: WalOptions = {},
): Promise<Record<Outcome['kind'], number>> {
  const counts = { intact: 0, rejected: 0, torn: 0 }
  for (const { name, files } of corruptions) {
    const outcome = await checkOutcome(files, image, options).catch(error => {
      throw new Error(`${name}: ${error.message}`, { cause: error })
    })
    check(outcome, name)
    counts[outcome.kind]++
  }
  return counts
}
