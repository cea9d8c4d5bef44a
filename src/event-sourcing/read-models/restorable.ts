import type { WalInternals } from '../../common/internals.js'

/** What a read model offers to code that has a copy of the entries that its log has deleted, such as an archive. */
export interface RestorableView {
  readonly name: string
  readonly wal: WalInternals
  readonly keyPrefix: string
  /** Whether it has `from: 'start'`. */
  readonly mayStartLater: boolean
  readonly hasOnDelete: boolean
  /** Its stored position, or undefined if it has none. */
  readPosition(): Promise<string | undefined>
  /**
   * Like catchUp(), from its log or from a copy with the same entry ids. An empty view starts at `startIndex`. A copy can
   * have the entries of erased keys, so before the view gets any, its database records that a restore has begun.
   */
  catchUp(source: WalInternals, startIndex: number, onCommit: (index: number) => void): Promise<void>
  /** Whether a restore has begun and not finished, in any process. */
  isRestoring(): Promise<boolean>
  /** Removes SQLite's copies of the rows that `onDelete` has deleted, and then the record. Rejects as compact() does. */
  finishRestore(): Promise<void>
  /** Warns now, instead of in run(), if the view is new to its database and its name already has a checkpoint. */
  checkName(writer: WalInternals): void
  /** The log knows this name as a read model's, so run() need not warn that the checkpoint may be another consumer's. */
  confirmName(): void
}

/** Every read model implements this beside its public interface. */
export interface Restorable {
  asRestorable(): RestorableView
}

/** Tests the shape, because a process may load both the ESM and the CommonJS build. */
export function isRestorable<M>(model: M): model is M & Restorable {
  return typeof Object(model).asRestorable === 'function'
}
