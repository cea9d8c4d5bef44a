import type { Entry } from '../../common/types/entries.js'
import type { ProjectOptions } from '../projections/project-options.js'

/** Options of {@link readModel}. */
export interface ReadModelOptions<T> {
  /**
   * An open SQLite database of a synchronous driver.
   *
   * `node:sqlite` and better-sqlite3 are two. The file can hold several read models. Each has a row in the table
   * `walrus_position`. If several processes open the file, give each a busy timeout.
   */
  database: {
    exec(sql: string): unknown
    prepare(sql: string): { get(...values: string[]): unknown; run(...values: string[]): unknown }
  }
  /**
   * Every table that `apply` writes.
   *
   * They must exist, and be empty when the name is first used. From then on, they belong to that name. Order and case
   * do not matter. To add a table later, rebuild the view under a new name. `apply` must not read the tables of another
   * read model, which can be at any position. List an external-content FTS table together with its content table.
   *
   * A name may change this list and its `keyPrefix` until it has a position.
   */
  tables: readonly string[]
  /**
   * Updates the tables for one entry.
   *
   * Must be synchronous. It runs in a transaction, and runs again if that is rolled back, so it should change nothing
   * else. It never receives the entries of `deleteKey()`. Returning a promise, a function, an Observable, an iterator
   * or an array of those is a TypeError.
   */
  apply: (entry: Entry<T>) => void
  /** Takes back what `apply` has done with a record. Required once `newestBy` has stored a correction. */
  undo?: ((entry: Entry<T>) => void) | undefined
  /**
   * Deletes the rows of a key. Required once the log has a `deleteKey()`.
   *
   * It has the same rules as `apply`. It runs before `apply` for every entry with a `firstVersion`, so also when a
   * deleted key is used again. It turns on SQLite's `secure_delete` for the connection. Without it, the view stops with
   * `WAL_UNSUPPORTED` at the first entry of `deleteKey()`.
   */
  onDelete?: ((key: string) => void) | undefined
  /**
   * Reads the keys that start with this text. End it with a separator.
   *
   * A name keeps the prefix that it was built with.
   */
  keyPrefix?: string
  /**
   * Lets a new view start although the log's first entries are gone.
   *
   * With `'start'`, a new read model is built from the first entry that the log still has. By default, it is refused
   * unless the log's `firstIndex` is 1, because the tables could silently lack earlier entries. A database that is lost
   * after `run()` has applied entries is still refused, except on JetStream, where the log has no checkpoint of it.
   */
  from?: 'start' | undefined
  /**
   * Passes the entries that a repair has lost.
   *
   * Otherwise, reaching a range that `repairWal()` recorded as lost fails with `WAL_CORRUPT` and `kind: 'gap'`.
   * With this option, `apply` can get a part of a batch.
   * @defaultValue `false`
   */
  skipGaps?: boolean | undefined
}

/** Options of {@link ReadModel.run}. */
export type ReadModelRunOptions = Pick<ProjectOptions<unknown>, 'signal' | 'stallTimeoutMs'>
