import { isConsumerName } from '../../checkpoints/name.js'
import { hasRetention } from '../../core/capabilities.js'
import { internalsOf, localLogRule } from '../../core/internals.js'
import type { Encoding, Entry } from '../../core/types/entries.js'
import type { WalBase } from '../../core/types/log.js'
import { checkArgument, checkOptions, invalidOption, type OptionRule, rules } from '../../core/validate.js'
import { viewHoldName } from '../../core/view-name.js'
import { SNAPSHOTS_NAME } from '../../segments/model/name.js'
import { type SnapshotStore, snapshotStore, storeRules, storesOfViews } from '../snapshots/store.js'

/** Options for `scanLog()`. */
export interface ScanLogOptions<T, State> {
  /**
   * Returns the state before the first entry, which may be null but not undefined. It is called only if there is no usable
   * snapshot. It gives the state its type, so write `new Map<string, number>()`, and not `new Map()`.
   */
  initial: () => State
  /**
   * Returns the state after an entry, and may change `state` in place. It must be synchronous, and keep nothing outside
   * the state. It also gets the entry of `deleteKey()`, so check `entry.firstVersion` if you delete keys.
   */
  evolve: (state: State, data: T, entry: Entry<T>) => State
  /**
   * Change it when `initial` or `evolve` changes. The view is then rebuilt from the log, without the entries that
   * `compact()` has erased. If the log has deleted its first entries, convert the old state first. Default: none.
   */
  revision?: number | string | undefined
  /** Serializes the state, as in `snapshotStore()`. The default takes plain data, including Map, Set and Date. */
  encoding?: Encoding<State> | undefined
  /**
   * Milliseconds between saves. On a writer, a full log ends the wait.
   * @defaultValue 10,000. On a writer, a state above 100 kB waits that long for each 100 kB, except after a rotation or a `deleteKey()`.
   */
  saveIntervalMs?: number | undefined
  /** Skips ranges that `repairWal()` recorded as lost instead of failing with `WAL_CORRUPT`. Default: false. */
  skipGaps?: boolean | undefined
  /**
   * Required on a follower and on JetStream, and refused elsewhere. The snapshots are kept in `<directory>/<name>/`.
   * **Such a view holds no entries, and no backup of the log includes it.**
   */
  directory?: string | undefined
  /** Only with `directory`. Gets the position of each durable snapshot, for `seek()` on a consumer of the writer. */
  moveHold?: ((position: string) => Promise<void>) | undefined
}

/** The checked arguments of `scanLog()`. */
export interface View<T, State> extends ScanLogOptions<T, State> {
  name: string
  snapshots: SnapshotStore<State>
  /** Whether its hold decides what is deleted. Otherwise a program may take its first state as the proof of a save. */
  mayStartUnsaved: boolean
}

export function resolveView<T, State>(
  wal: WalBase<T>,
  name: string,
  options: ScanLogOptions<T, State>,
): View<T, State> {
  checkArguments(wal, name, options)
  const { log, fileSystem, guardedFileSystem } = internalsOf(wal)!
  const { revision, encoding, directory = `${wal.directory}/${SNAPSHOTS_NAME}` } = options
  const path = `${directory}/${name}`
  const snapshots = snapshotStore(path, { revision, encoding, fileSystem: guardedFileSystem ?? fileSystem })
  claimName(wal, name)
  storesOfViews.add(snapshots)
  const mayStartUnsaved = hasRetention(log) || options.moveHold !== undefined
  return { ...options, name, snapshots, mayStartUnsaved }
}

/** The name of the hold has a prefix, and must be valid too. */
const nameRule: OptionRule = {
  must: 'be 1 to 116 characters from A-Z a-z 0-9 . _ - and not start with a dot',
  isType: value => typeof value === 'string',
  isValid: value => isConsumerName(value as string) && isConsumerName(viewHoldName(value as string)),
}

function checkArguments<T, State>(wal: WalBase<T>, name: string, options: ScanLogOptions<T, State>): void {
  checkArgument('scanLog()', 'wal', wal, {
    ...localLogRule,
    must: 'be a writer or a follower from this version of walrus-wal. For a shared log, see walrus-wal/docs/reference/projections.md#a-view-of-a-shared-log',
  })
  checkArgument('scanLog()', 'name', name, nameRule)
  checkOptions('scanLog()', options, {
    initial: { ...rules.function, required: true },
    evolve: { ...rules.function, required: true },
    revision: storeRules.revision,
    encoding: storeRules.encoding,
    saveIntervalMs: rules.duration,
    skipGaps: rules.boolean,
    directory: rules.directory,
    moveHold: rules.function,
  })

  const { log, consumers, guardedFileSystem } = internalsOf(wal)!
  if (guardedFileSystem === undefined && options.directory === undefined)
    throw invalidOption("scanLog() needs a 'directory' for its snapshots on a follower and on JetStream")
  if (guardedFileSystem !== undefined && (options.directory ?? options.moveHold) !== undefined)
    throw invalidOption("scanLog() takes no 'directory' or 'moveHold' on a writer, which keeps the view with its log")
  if (hasRetention(log) && !consumers.alwaysHolds(name)) {
    throw invalidOption(
      `scanLog() needs the entries that no snapshot has, but retention may not wait for '${name}'. retention.holdForConsumers must list its name, retention.whenFull must be 'pause', and the log must be stored in files`,
    )
  }
  consumers.assertOwnsListing(viewHoldName(name))
}

const namesByLog = /* @__PURE__ */ new WeakMap<object, Set<string>>()

/** A claim outlasts the subscribers, because a second view would load the first one's state. Some disks ignore case. */
function claimName(wal: object, name: string): void {
  const claimed = namesByLog.get(wal) ?? new Set()
  if (claimed.has(name.toLowerCase()))
    throw invalidOption(`Another scanLog() has the name '${name}', ignoring case. Reuse its result, or choose another`)
  namesByLog.set(wal, claimed.add(name.toLowerCase()))
}
