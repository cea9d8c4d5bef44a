import { type CorruptionKind, WalError } from './errors.js'
import type { SegmentInfo, VerifyReport } from './types/reports.js'

export const CORRUPTION_RUNBOOK = 'walrus-wal/docs/operations/runbook.md#a-segment-is-corrupt'

/** Ends the message about a missing file, so that every tool says it before it offers a repair. */
export const MOVE_BACK = 'If files of the log were moved away, move them back.'

/** Comes before any advice to repair, because a repair loses entries that an archive or a backup has. */
export const COPIES_ADVICE =
  'If the log has an archive, stop the service, run "walrus-wal ship --once", and if that succeeds, "walrus-wal restore --promote" into a new directory. If it has a backup, follow the runbook.'

/** For a damaged log that a repair or a restore replaces. */
export const KEEP_ADVICE = 'Keep the damaged directory, whose snapshots can be the only record of a view.'

/** Leaves the steps for a backup to the runbook, because a copied file can lack entries, or bring erased ones back. */
export const REPAIR_ADVICE = `${COPIES_ADVICE} Otherwise, run "walrus-wal repair --dry-run" (repairWal) to see what can be recovered. Keep this directory. See ${CORRUPTION_RUNBOOK}`

/** What a `WAL_CORRUPT` error and a `Finding` have in common. */
interface Location {
  readonly kind?: CorruptionKind | undefined
  readonly segment?: string | undefined
  readonly firstIndex?: number | undefined
  readonly lastIndex?: number | undefined
}

/** The part of a log that decides whether it still contains a location. */
interface RetainedPart {
  readonly firstIndex: number
  segmentInfos(): readonly Pick<SegmentInfo, 'path'>[]
}

/**
 * These need no repair of the log. A gap is the result of a repair, recovery discards a torn write, and a checkpoint
 * affects only its consumer, which health() reports as stopped. A snapshot affects only its view.
 */
const IGNORED_KINDS: readonly (CorruptionKind | undefined)[] = ['gap', 'torn', 'checkpoint', 'snapshot']

/**
 * Remembers where an open log has met corruption, so that health() keeps failing after the call that met it.
 *
 * A location is forgotten when retention or a truncation removes it from the log, or when a later verification no
 * longer finds it. Nothing is stored, so a log that is opened again starts with an empty record.
 */
export class CorruptionRecord {
  /** By segment path, or else by first index, so that a call that keeps failing uses no more memory. */
  readonly #locations = new Map<string | number | undefined, Location>()

  /** Records `error` if it is `WAL_CORRUPT`. Returns it, so that the caller can throw it. */
  note<E>(error: E): E {
    if (error instanceof WalError && error.code === 'WAL_CORRUPT') this.#add(error)
    return error
  }

  /** Resolves or rejects like `operation`, and notes its error. */
  watch<R>(operation: Promise<R>): Promise<R> {
    return operation.catch(error => Promise.reject(this.note(error)))
  }

  /** Runs a verification of the whole log. Its findings replace whatever was recorded before it started. */
  async verifying(verify: () => Promise<VerifyReport>): Promise<VerifyReport> {
    const earlier = [...this.#locations]
    const report = await this.watch(verify())

    for (const [key, location] of earlier) if (this.#locations.get(key) === location) this.#locations.delete(key)
    for (const finding of report.findings) this.#add(finding)
    return report
  }

  /** Call this once a segment has been read in full and found intact. */
  forget(segment: string): void {
    this.#locations.delete(segment)
  }

  /** Names a recorded location that is still part of the log. Returns undefined if there is none. */
  describe(log: RetainedPart): string | undefined {
    for (const [key, location] of this.#locations) {
      if (isRetained(location, log)) return describeLocation(location)
      this.#locations.delete(key)
    }
    return undefined
  }

  #add({ kind, segment, firstIndex, lastIndex }: Location): void {
    if (!IGNORED_KINDS.includes(kind))
      this.#locations.set(segment ?? firstIndex, { kind, segment, firstIndex, lastIndex })
  }
}

/** Backups and compaction read whole segments, so a corrupt one counts even if its entries are below `firstIndex`. */
function isRetained({ segment, lastIndex = Infinity }: Location, log: RetainedPart): boolean {
  return segment === undefined ? lastIndex >= log.firstIndex : log.segmentInfos().some(({ path }) => path === segment)
}

export function entriesText(firstIndex: number, lastIndex: number): string {
  return firstIndex === lastIndex ? `entry ${firstIndex}` : `entries ${firstIndex} to ${lastIndex}`
}

function describeLocation({ kind, segment, firstIndex, lastIndex }: Location): string {
  if (segment !== undefined) return `the segment ${segment}`
  if (firstIndex !== undefined && lastIndex !== undefined) return entriesText(firstIndex, lastIndex)
  return kind === 'manifest' ? 'its manifest' : 'its data'
}
