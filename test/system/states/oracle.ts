// When a call claims something, the disk is copied at that instant, as power loss or SIGKILL would leave it. The copy is
// recovered at the end of the cell, and must bear out every claim that had been made by then.
import type { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { type Disk, segmentSync } from '../../helpers/disks/disk.js'
import { type Recovered, recover } from './recover.js'

/** What is durable survives power loss, and what is committed survives SIGKILL. */
export type Level = 'durable' | 'committed'

/** An entry or an empty batch that the log has accepted. */
export interface Write {
  /** The number in the payload. It is also the sequence, if there is a producer. */
  id: number
  /** For an empty batch, the index of the entry before it. */
  index: number
  isEmpty?: boolean
  key?: string | undefined
  deletes?: 'key' | 'earlier' | undefined
  producer?: string
}

/** A call of truncateAfter() or reset(). It may remove the writes after `index` whose id is at most `lastId`. */
export interface Cut {
  index: number
  lastId: number
}

interface Claim {
  what: string
  isTrue(log: Recovered): boolean
}

/** Unlike node:assert, this does not parse the source file when it fails. */
export function check(condition: unknown, problem: string): asserts condition {
  if (!condition) throw new Error(problem)
}

export class Oracle {
  readonly problems: string[] = []
  readonly writes: Write[] = []
  readonly cuts = new Set<Cut>()
  /** The ids whose call has said that nothing was appended. */
  readonly refused = new Set<number>()
  /** The application has allowed the deletion of the entries before this one. */
  keepsFrom = 1
  readonly #disk: Disk
  readonly #claims: Record<Level, Claim[]> = { durable: [], committed: [] }
  readonly #seen = { durable: new Set<Write>(), committed: new Set<Write>() }
  readonly #audits: (() => Promise<void>)[] = []
  /** The newest copies, until the disk changes. */
  readonly #copies = new Map<Level, { version: number; claims: Claim[] }>()

  constructor(disk: Disk) {
    this.#disk = disk
  }

  claim(level: Level, what: string, isTrue: Claim['isTrue']): void {
    const { fs, failures, version } = this.#disk
    // A failed fsync can lose what was only committed.
    if (level === 'committed' && failures.some(segmentSync)) return

    if (this.#copies.get(level)?.version !== version) {
      const claims = [...this.#claims[level]]
      const copy = level === 'durable' ? fs.crashImage({ seed: 0 }) : fs.killImage({ seed: 0 })
      this.#copies.set(level, { version, claims })
      this.later(() => this.#audit(copy, '/log', claims))
    }
    const claim = { what: `${what} (${level})`, isTrue }
    this.#claims[level].push(claim)
    this.#copies.get(level)!.claims.push(claim)
  }

  claimStored(level: Level, by: string, writes: readonly Write[]): void {
    this.claim(level, `${by} has stored its entries`, log => this.#hasAll(log, writes))
  }

  /** Dozens of readers see the same entry, and only the first one claims anything new. */
  claimSeen(level: Level, write: Write): void {
    if (!this.#seen[level].has(write)) this.claimStored(level, 'the log of a reader', [write])
    this.#seen[level].add(write)
  }

  /** For a backup or a restored archive, in the directory /copy. */
  auditCopy(fs: SimulatedFileSystem, writes: readonly Write[]): Promise<void> {
    return this.#audit(fs, '/copy', [{ what: 'the copy is complete', isTrue: log => this.#hasAll(log, writes) }])
  }

  /** Postpones a check, so that it does not change the timing of the cell. */
  later(audit: () => Promise<void>): void {
    this.#audits.push(audit)
  }

  async verify(): Promise<void> {
    for (const audit of this.#audits) await audit().catch(error => this.problems.push(`after a crash: ${error}`))
  }

  get lastUncutIndex(): number {
    return Math.min(...[...this.cuts].map(({ index }) => index))
  }

  mayBeCut({ id, index }: Write): boolean {
    for (const cut of this.cuts) if (index > cut.index && id <= cut.lastId) return true
    return false
  }

  /** The entry that allows compact() to erase this one. */
  deletionOf({ key, id }: Write): Write | undefined {
    return this.writes.find(other => other.deletes !== undefined && other.key === key && other.id > id)
  }

  #hasAll(log: Recovered, writes: readonly Write[]): boolean {
    return writes.every(write => this.mayBeCut(write) || this.#has(log, write))
  }

  #has(log: Recovered, write: Write): boolean {
    const { id, index, isEmpty, producer } = write
    if (producer !== undefined && (log.sequences.get(producer) ?? 0) < id) return false
    if (isEmpty || index < log.firstIndex || log.entries.get(index)?.id === id) return true

    const deletion = this.deletionOf(write)
    return deletion !== undefined && this.#hasAll(log, [deletion])
  }

  async #audit(fs: SimulatedFileSystem, directory: string, claims: readonly Claim[]): Promise<void> {
    const log = await recover(fs, directory)
    const range = `the log has ${log.firstIndex} to ${log.lastIndex}`
    for (const { what, isTrue } of claims) check(isTrue(log), `it is false that ${what}: ${range}`)

    check(log.firstIndex <= this.keepsFrom, `the head is gone: ${range}`)
    const lastIndex = Math.min(log.lastIndex, this.lastUncutIndex)
    const prefix = this.writes.filter(({ index, isEmpty }) => !isEmpty && index <= lastIndex)
    check(this.#hasAll(log, prefix), `the entries are not a prefix of the accepted ones: ${range}`)
    for (const [name, index] of log.checkpoints)
      check(index <= log.lastIndex || this.cuts.size > 0, `the checkpoint of ${name} is ${index}, but ${range}`)

    const versions = new Map<string, number>()
    for (const { key, version } of log.entries.values()) {
      if (key === undefined) continue
      check(version === (versions.get(key) ?? version! - 1) + 1, `the versions of key ${key} do not count up`)
      versions.set(key, version!)
    }
  }
}
