// A stand-in for SQLite in WAL mode. Power loss can undo every commit since the last one that was synced.

import { parsePosition } from '../../../../src/common/position.js'
import type { Random } from '../../../helpers/random.js'
import { clock } from '../time.js'

/**
 * `locked` fails each BEGIN, `commitFails` each COMMIT, and `syncFails` each fsync. `longQuery` keeps the -wal file from
 * being emptied. `badEntry` is for the application's `apply`.
 */
export const SQLITE_FAULTS = ['locked', 'commitFails', 'syncFails', 'longQuery', 'badEntry'] as const
export type SqliteFault = (typeof SQLITE_FAULTS)[number]

/** A row of `walrus_position`, with the rows of that read model's table. */
interface Model {
  tables: string
  key_prefix: string
  position?: string | undefined
  rows: { index: number; batch: number }[]
}

/** By name. */
type Contents = Map<string, Model>

export const indexOf = (model: Model | undefined) => (model?.position ? parsePosition(model.position)!.index : 0)

export class SqliteFile {
  /** What connections see, through the page cache. */
  committed: Contents
  /** What power loss can leave: the last commit that was synced, and those after it. */
  #recoverable: Contents[]
  /**
   * Linux does not write the pages of a failed fsync again. SQLite's recovery stops at that hole in the -wal file, so no
   * later commit survives power loss, although its own fsync succeeds.
   */
  #hasHole = false
  #fault = { kind: undefined as SqliteFault | undefined, until: 0 }

  /** Each read model starts with its row, and with an empty table of the same name. */
  constructor(keyPrefixes: ReadonlyMap<string, string>) {
    this.committed = new Map()
    for (const [name, key_prefix] of keyPrefixes)
      this.committed.set(name, { tables: `["${name}"]`, key_prefix, rows: [] })
    this.#recoverable = [this.committed]
  }

  get synced(): Contents {
    return this.#recoverable[0]!
  }

  get fault(): SqliteFault | undefined {
    return clock.now < this.#fault.until ? this.#fault.kind : undefined
  }

  fail(kind: SqliteFault, forMs: number): void {
    this.#fault = { kind, until: clock.now + forMs }
  }

  commit(contents: Contents, isSynced: boolean): void {
    if (isSynced) this.#fsync()
    this.committed = contents
    if (!this.#hasHole) this.#recoverable = isSynced ? [contents] : [...this.#recoverable, contents]
  }

  /** Copies the -wal file from the page cache into the main file, and syncs that. Returns false if it is in use. */
  checkpoint(): boolean {
    if (this.fault === 'locked' || this.fault === 'longQuery') return false
    this.#fsync()
    this.#restartFrom(this.committed)
    return true
  }

  losePower(random: Random): void {
    this.#restartFrom(random.pick(this.synced, random.pick(...this.#recoverable)))
  }

  #fsync(): void {
    if (this.fault !== 'syncFails') return
    this.#hasHole ||= this.committed !== this.synced
    this.#recoverable = [this.synced]
    throw new Error('disk I/O error')
  }

  #restartFrom(contents: Contents): void {
    this.committed = contents
    this.#recoverable = [contents]
    this.#hasHole = false
  }
}

const SYNCHRONOUS: Record<string, number> = { NORMAL: 1, EXTRA: 3 }
/** In a statement on one row of `walrus_position`, the first literal is its name. */
const nameIn = (sql: string) => /'(.*?)'/.exec(sql)![1]!

/** A connection with `synchronous = NORMAL`. It understands only the statements of readModel(). */
export class SqliteConnection {
  isOpen = true
  /** The contents within the open transaction. */
  draft: Contents | undefined
  beganAt = 0
  readonly #file: SqliteFile
  readonly #path: string
  #synchronous = 1
  #hasWritten = false

  constructor(file: SqliteFile, path: string) {
    this.#file = file
    this.#path = path
  }

  exec(sql: string): void {
    if (!this.isOpen) throw new Error('database is not open')
    const level = /^PRAGMA synchronous = (\w+)/.exec(sql)?.[1]
    if (level !== undefined) this.#synchronous = SYNCHRONOUS[level] ?? Number(level)
    else if (sql.startsWith('BEGIN')) this.#begin()
    else if (sql === 'COMMIT') this.#commit()
    else if (sql === 'ROLLBACK') this.draft = undefined
    else if (sql.startsWith('INSERT')) this.#insert(nameIn(sql))
    else if (sql.startsWith('DELETE') && this.draft!.delete(nameIn(sql))) this.#hasWritten = true
  }

  prepare(sql: string) {
    return {
      get: (value?: string) => this.#query(sql, value),
      run: (position: string) => this.#update(nameIn(sql), position),
    }
  }

  #query(sql: string, value: string | undefined): object | undefined {
    if (!this.isOpen) throw new Error('database is not open')
    if (sql.startsWith('PRAGMA main.wal_checkpoint')) return { busy: Number(!this.#file.checkpoint()) }
    if (sql.startsWith('PRAGMA')) return { synchronous: this.#synchronous, journal_mode: 'wal', file: this.#path }
    if (!sql.includes('FROM main.walrus_position WHERE name =')) return undefined
    return (this.draft ?? this.#file.committed).get(value ?? nameIn(sql))
  }

  #begin(): void {
    if (this.#file.fault === 'locked') throw new Error('database is locked')
    if (this.draft !== undefined) throw new Error('cannot start a transaction within a transaction')
    this.draft = new Map([...this.#file.committed].map(([name, model]) => [name, { ...model, rows: [...model.rows] }]))
    this.beganAt = clock.now
    this.#hasWritten = false
  }

  /** Commits by itself. */
  #insert(name: string): void {
    const contents = new Map(this.#file.committed).set(name, { tables: '[]', key_prefix: '', rows: [] })
    this.#file.commit(contents, this.#synchronous >= 2)
  }

  /** SQLite syncs nothing for a transaction that has changed nothing. */
  #update(name: string, position: string): void {
    const model = this.draft!.get(name)!
    this.#hasWritten ||= position !== model.position
    model.position = position
  }

  #commit(): void {
    if (this.#file.fault === 'commitFails') throw new Error('database or disk is full')
    if (this.#hasWritten) this.#file.commit(this.draft!, this.#synchronous >= 2)
    this.draft = undefined
  }
}
