import type { ConsumerPosition, LogHistory, ReadableLog } from './backend.js'

/** What copies, ships and replicates needs of a log beside what users hold: the files it lies in, and the hold on retention. */
export interface WalInternals {
  readonly log: ReadableLog<unknown>
  /** How far its consumers have come. */
  readonly consumers: {
    readonly history: Pick<LogHistory, 'epochs'>
    places(): Promise<ConsumerPosition[]>
    /** The position behind an entry, in the log's history, as users store it. */
    positionAt(index: number): string
    /** Whether what was read up to a position is still part of the log. */
    agrees(position: string): boolean
  }
  /** The FileSystem that the log was opened with; undefined: it lies in no files. */
  readonly fileSystem: unknown
}

/** The same in every copy of this module: one may have been imported and the other required. */
const BEHIND: unique symbol = /* @__PURE__ */ Symbol.for('walrus-wal.log-behind')

/** Notes which log the user's object stands for. */
export function setInternals(user: object, behind: WalInternals): void {
  Object.defineProperty(user, BEHIND, { value: behind })
}

/** The log behind what `openWal` or `followWal` gave; undefined for everything else. */
export function internalsOf(user: object): WalInternals | undefined {
  return (user as { [BEHIND]?: WalInternals })[BEHIND]
}

/** Who copies a log to an archive, for those who tell metrics of it. */
export interface ShipperInternals {
  /** Where the archive is. */
  readonly archive: string
  stats(): { status: string; shippedIndex: number; lagEntries: number; lagMs: number; heldBytes: number }
}

const SHIPPERS: unique symbol = /* @__PURE__ */ Symbol.for('walrus-wal.shippers')

/** The shippers of what `openWal` or `followWal` gave, until they are closed; one that has failed stays, to be seen. */
export function shippersOf(user: object): Set<ShipperInternals> {
  const known = (user as { [SHIPPERS]?: Set<ShipperInternals> })[SHIPPERS]
  if (known !== undefined) return known
  const shippers = new Set<ShipperInternals>()
  Object.defineProperty(user, SHIPPERS, { value: shippers })
  return shippers
}
