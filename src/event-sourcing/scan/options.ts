import { hasRetention } from '../../core/capabilities.js'
import { internalsOf, localLogRule } from '../../core/internals.js'
import type { Entry } from '../../core/types/entries.js'
import type { WalBase } from '../../core/types/log.js'
import { checkArgument, checkOptions, invalidOption, objectWith, rules } from '../../core/validate.js'
import { type SnapshotStore, storesOfViews } from '../snapshots/store.js'

/** Options for `scanLog()`. */
export interface ScanLogOptions<T, State> {
  /** Returns the state before the first entry, which may be null but not undefined. It is called only if there is no usable snapshot. */
  initial: () => NoInfer<State>
  /**
   * Returns the state after an entry, and may change `state` in place. It must be synchronous, and keep nothing outside
   * the state. It also gets the entry of `deleteKey()`, so check `entry.firstVersion` if you delete keys.
   */
  evolve: (state: State, data: T, entry: Entry<T>) => State
  /** A store for this view alone. Change its `revision` when `initial` or `evolve` changes. */
  snapshots: SnapshotStore<State>
  /**
   * Required if the log has `retention`: a `wal.consumer()` that `holdForConsumers` lists, and that nothing else uses.
   * It is moved to each saved snapshot.
   * Retention may then delete the earlier entries, so **back up the snapshots, which `wal.backup()` does not copy.**
   */
  hold?: { readonly name: string; seek(to: { position: string }): Promise<void> } | undefined
  /** Milliseconds between saves. On a writer with `hold`, a full log ends the wait. Default: 10,000. */
  saveIntervalMs?: number | undefined
  /** Skips ranges that `repairWal()` recorded as lost instead of failing with `WAL_CORRUPT`. Default: false. */
  skipGaps?: boolean | undefined
}

export function checkScanArguments<T, State>(wal: WalBase<T>, options: ScanLogOptions<T, State>): void {
  checkArgument('scanLog()', 'wal', wal, {
    ...localLogRule,
    must: 'be a writer or a follower from this version of walrus-wal. For a shared log, see walrus-wal/docs/guides/projections.md#a-view-of-a-shared-log',
  })
  checkOptions('scanLog()', options, {
    initial: { ...rules.function, required: true },
    evolve: { ...rules.function, required: true },
    snapshots: { ...objectWith('load', 'save', 'prune'), required: true },
    hold: { ...objectWith('seek'), must: 'be a consumer, such as wal.consumer(name)' },
    saveIntervalMs: rules.duration,
    skipGaps: rules.boolean,
  })

  const { log, consumers } = internalsOf(wal)!
  const { hold } = options
  if (!hasRetention(log)) return
  if (hold === undefined) {
    throw invalidOption(
      "scanLog() needs 'hold' on a log with 'retention', which would delete entries that no snapshot has. Pass a wal.consumer() that nothing else uses. retention.holdForConsumers must list its name",
    )
  }
  if (!consumers.alwaysHolds(hold.name)) {
    throw invalidOption(
      `scanLog() needs 'hold' to keep its entries, but retention may not wait for '${hold.name}'. retention.holdForConsumers must list its name, retention.whenFull must be 'pause', and the log must be stored in files`,
    )
  }
}

const resourcesByLog = /* @__PURE__ */ new WeakMap<object, string[]>()

/** A claim outlasts the subscribers, because a second view would load the first one's state, or release its entries. */
export function claimResources<T, State>(wal: WalBase<T>, { snapshots, hold }: ScanLogOptions<T, State>): void {
  const resources = [`the snapshots in ${snapshots.directory}`]
  if (hold !== undefined) resources.push(`the hold '${hold.name}'`)

  const claimed = resourcesByLog.get(wal) ?? []
  const taken = resources.find(resource => claimed.includes(resource))
  if (taken) throw invalidOption(`Another scanLog() uses ${taken}. Reuse its result, or give each view its own`)
  resourcesByLog.set(wal, [...claimed, ...resources])
  storesOfViews.add(snapshots)
}
