// A snapshotStore() beside the log. The world knows which of its files are usable, and so which one must be loaded or kept.
import { basename } from 'node:path'
import { type SnapshotStore, snapshotStore, type Wal } from '../../../../src/index.js'
import type { Run } from '../run.js'
import { sleep } from '../time.js'
import type { Disk } from '../world/disk.js'
import type { Event } from './history.js'

const DIRECTORY = '/checkpoints'
const KEPT = 2

interface Saved {
  readonly path: string
  readonly index: number
  /** The state is this number, which no other snapshot has. */
  readonly state: number
  readonly revision: number
  isLost: boolean
}

export class Checkpoints {
  readonly #run: Run
  readonly #disk: Disk
  #wal!: Wal<Event>
  #store!: SnapshotStore<number>
  #revision = 0
  #count = 0
  /** Newest first. */
  #saved: Saved[] = []

  constructor(run: Run, disk: Disk) {
    this.#run = run
    this.#disk = disk
  }

  open(wal: Wal<Event>, revision: number): void {
    this.#wal = wal
    this.#revision = revision
    this.#store = snapshotStore(DIRECTORY, { fileSystem: this.#disk.fileSystem, revision })
  }

  async save(): Promise<void> {
    const wal = this.#wal
    // A snapshot with the same index and time would replace the previous one.
    await sleep(1)
    const [index, state] = [wal.committedIndex, ++this.#count]
    const saving = this.#store.save(wal, index, state).then(({ path }) => {
      if (wal.durableIndex < index) this.#run.alarm('checkpoints:ahead-of-log')
      if (!this.#disk.fileSystem.crashImage({ seed: 0 }).listSync(DIRECTORY).includes(basename(path)))
        this.#run.alarm('checkpoints:not-durable')
      return path
    })
    await Promise.allSettled([saving, sleep(100).then(() => wal.sync())])
    const path = await saving
    this.#saved.unshift({ path, index, state, revision: this.#revision, isLost: false })
    this.#saved.sort((a, b) => b.index - a.index)
    await this.#prune()
  }

  /** A snapshot whose fsync has failed must be neither reported as saved nor loaded. */
  async failToSave(): Promise<void> {
    await this.#disk.failSyncDuring(DIRECTORY, () =>
      this.save().then(() => this.#run.alarm('checkpoints:failed-sync-ignored')),
    )
    await this.checkLoad()
  }

  async #prune(): Promise<void> {
    const { retainFrom } = await this.#store.prune(this.#wal)
    const usable = this.#usable()
    const kept = usable.filter(({ path }) => this.#disk.exists(path))
    if (kept.length !== Math.min(KEPT, usable.length) || kept.some((saved, i) => saved !== usable[i]))
      this.#run.alarm('checkpoints:wrong-files-kept')
    else if (retainFrom !== kept.at(-1)!.index + 1) this.#run.alarm('checkpoints:wrong-retain-from')
    this.#saved = this.#saved.filter(({ path }) => this.#disk.exists(path))
  }

  cutAfter(index: number): void {
    for (const saved of this.#saved) saved.isLost ||= saved.index > index
  }

  damageNewest(bytesBeforeEnd: number): void {
    const [newest] = this.#usable()
    if (newest === undefined) return
    this.#disk.flipBit({ path: newest.path, bytesBeforeEnd })
    newest.isLost = true
  }

  async checkLoad(): Promise<void> {
    const [newest] = this.#usable()
    const hasGap = this.#saved.length > 0 && (newest?.index ?? 0) + 1 < this.#wal.firstIndex
    const expected = hasGap ? 'WAL_TRUNCATED' : newest && `${newest.state} at ${newest.index}`
    const found = await this.#store.load(this.#wal).then(
      snapshot => snapshot && `${snapshot.state} at ${snapshot.index}`,
      error => error.code,
    )
    if (found !== expected) this.#run.alarm('checkpoints:wrong-snapshot', `${found} instead of ${expected}`)
  }

  #usable(): Saved[] {
    return this.#saved.filter(({ isLost, revision }) => !isLost && revision === this.#revision)
  }
}
