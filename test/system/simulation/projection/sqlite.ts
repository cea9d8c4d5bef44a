// A stand-in for SQLite in WAL mode. Power loss can undo every commit since the last one that was synced.

import { parsePosition } from '../../../../src/core/position.js'
import { answerTo } from '../../../helpers/position-row.js'
import type { Random } from '../random.js'
import { clock } from '../time.js'

/** `locked` fails each BEGIN, and `commitFails` each COMMIT. `badEntry` is for the application's `apply`. */
export const SQLITE_FAULTS = ['locked', 'commitFails', 'badEntry'] as const
export type SqliteFault = (typeof SQLITE_FAULTS)[number]

export interface Contents {
  stored?: { position: string } | undefined
  rows: { index: number; batch: number }[]
}

export const indexOf = ({ stored }: Contents) => (stored ? parsePosition(stored.position)!.index : 0)

export class SqliteFile {
  /** The last commit that was synced, and those after it. */
  #commits: Contents[] = [{ rows: [] }]
  #fault = { kind: undefined as SqliteFault | undefined, until: 0 }

  get committed(): Contents {
    return this.#commits.at(-1)!
  }

  get synced(): Contents {
    return this.#commits[0]!
  }

  get fault(): SqliteFault | undefined {
    return clock.now < this.#fault.until ? this.#fault.kind : undefined
  }

  fail(kind: SqliteFault, forMs: number): void {
    this.#fault = { kind, until: clock.now + forMs }
  }

  commit(contents: Contents, isSynced: boolean): void {
    this.#commits = isSynced ? [contents] : [...this.#commits, contents]
  }

  losePower(random: Random): void {
    this.#commits = [random.pick(this.synced, random.pick(...this.#commits))]
  }
}

/** A connection with `synchronous = NORMAL`. It understands only the statements of readModel(). */
export class SqliteConnection {
  isOpen = true
  /** The contents within the open transaction. */
  draft: Contents | undefined
  beganAt = 0
  readonly #file: SqliteFile
  readonly #keyPrefix: string | undefined
  #synchronous = 1
  #hasWritten = false

  constructor(file: SqliteFile, keyPrefix: string | undefined) {
    this.#keyPrefix = keyPrefix
    this.#file = file
  }

  exec(sql: string): void {
    if (!this.isOpen) throw new Error('database is not open')
    const level = /^PRAGMA synchronous = (\w+)/.exec(sql)?.[1]
    if (level !== undefined) this.#synchronous = level === 'EXTRA' ? 3 : Number(level)
    else if (sql.startsWith('BEGIN')) this.#begin()
    else if (sql === 'COMMIT') this.#commit()
    else if (sql === 'ROLLBACK') this.draft = undefined
  }

  prepare(sql: string) {
    const pragmas = () => ({ synchronous: this.#synchronous, journal_mode: 'wal' })
    return {
      get: () => {
        if (!this.isOpen) throw new Error('database is not open')
        return sql.startsWith('PRAGMA')
          ? pragmas()
          : answerTo(sql, (this.draft ?? this.#file.committed).stored?.position, this.#keyPrefix)
      },
      run: (position: string) => this.#store({ position }),
    }
  }

  #begin(): void {
    if (this.#file.fault === 'locked') throw new Error('database is locked')
    this.draft = { ...this.#file.committed, rows: [...this.#file.committed.rows] }
    this.beganAt = clock.now
    this.#hasWritten = false
  }

  /** SQLite syncs nothing for a transaction that has changed nothing. */
  #store(stored: Contents['stored']): void {
    this.#hasWritten ||= stored?.position !== this.draft!.stored?.position
    this.draft!.stored = stored
  }

  #commit(): void {
    if (this.#file.fault === 'commitFails') throw new Error('database or disk is full')
    if (this.#hasWritten) this.#file.commit(this.draft!, this.#synchronous >= 2)
    this.draft = undefined
  }
}
