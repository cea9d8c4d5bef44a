import {
  pruneArchive,
  restoreWal,
  shipWal,
  verifyArchive,
  type WalShipper,
} from '../../../../src/extensions/ship/index.js'
import { SimulatedFileSystem } from '../../../../src/extensions/testing/index.js'
import type { Wal } from '../../../../src/index.js'
import type { Random } from '../../../helpers/random.js'
import { MemoryStore } from '../../../helpers/ship/memory-store.js'
import { allows } from '../exceptions.js'
import type { Run } from '../run.js'
import { clock, MINUTE, never, SECOND, sleep } from '../time.js'
import type { Copy } from './copies.js'
import { LOG } from './files.js'
import type { History, Payload } from './history.js'
import type { ArchivePlan, Outage, RestoreTarget } from './plan.js'

const LATENCY_MS = 5
/** Longer than a request's timeout and the longest backoff together. */
const PATIENCE_MS = 2 * MINUTE
/** Longer than the shipper needs between two uploads that are due. */
const QUIET_MS = 400
const KEY = Buffer.alloc(32, 7)

/** An instant at which flush() had resolved. */
interface Moment {
  at: number
  index: number
  /** The views that the archive did not have to cover then, or that have been endangered since. */
  unprotected: Set<string>
}

/** A bucket, the shipper of each process, and the model of what the archive must be able to restore. */
export class Archive {
  readonly #plan: ArchivePlan
  readonly #run: Run
  readonly #random: Random
  readonly #history: History
  readonly #views: string[]
  /** The operator's client, which no outage affects. */
  readonly #store = new MemoryStore()
  readonly #encryptionKey: (() => Buffer) | undefined
  readonly #outageEnds: Record<Outage, number> = { requests: 0, answers: 0, snapshots: 0 }
  #moments: Moment[] = []
  #prunedBefore = 0
  /** When the latest request for a snapshot has succeeded. Infinity while it runs or waits for its retry. */
  #uploadEndedAt = 0
  #shipper: WalShipper | undefined

  constructor(plan: ArchivePlan, views: string[], context: { run: Run; random: Random; history: History }) {
    this.#plan = plan
    this.#views = views
    this.#run = context.run
    this.#random = context.random
    this.#history = context.history
    this.#encryptionKey = plan.isEncrypted ? () => KEY : undefined
  }

  async ship(wal: Wal<Payload>, disk: SimulatedFileSystem): Promise<void> {
    const { intervalMs, maxAgeMs, refreshMs } = this.#plan
    const key = this.#encryptionKey
    this.#shipper = await shipWal(wal, this.#connect(disk), {
      intervalMs,
      retention: { maxAgeMs, refreshMs },
      encryption: key && { keyId: 'key', key },
      objectMaxBytes: 64 * 1024,
      retentionGraceMs: 0,
    })
    if (this.#moments.length === 0) await this.#flush(0, this.#views)
  }

  /** A shipper outlives its log, until it has finished its uploads or has given up. */
  get isShipping(): boolean {
    return this.#shipper?.status === 'shipping' || this.#shipper?.status === 'waiting'
  }

  startOutage(of: Outage, forMs: number): void {
    this.#outageEnds[of] = clock.now + forMs
  }

  endOutages(...kinds: Outage[]): void {
    for (const kind of kinds) this.#outageEnds[kind] = 0
  }

  /** The view needs another upload. Until then, a restore may name it as lost. */
  endanger(view: string): void {
    for (const { unprotected } of this.#moments) unprotected.add(view)
  }

  cutAfter(index: number): void {
    for (const moment of this.#moments) moment.index = Math.min(moment.index, index)
  }

  /** Call it while the log is idle. Entries must not wait for the upload of a snapshot. */
  shipEntries(): Promise<void> {
    return this.#flush(this.#history.last.index, this.#moments.at(-1)!.unprotected)
  }

  /** Call it while the log is idle and every view runs. From then on, the archive must cover them all. */
  async shipViews(hasCurrentRevisions: (copy: Copy) => boolean): Promise<void> {
    this.endOutages('snapshots')
    const deadline = clock.now + PATIENCE_MS
    for (let waitMs = SECOND; this.#moments.at(-1)!.unprotected.size > 0; waitMs *= 2) {
      await sleep(waitMs)
      // An outdated snapshot can serve until a refresh erases the entries after it, so its replacement must be stored too.
      while (clock.now < Math.min(this.#uploadEndedAt + QUIET_MS, deadline)) await sleep(QUIET_MS / 4)
      const copy = await this.restore('newest')
      if (copy.lostViews.length === 0 && hasCurrentRevisions(copy)) return this.#flush(this.#history.last.index, [])
      if (clock.now > deadline) return this.#run.alarm('scan:never:view-is-archived', `lost: ${copy.lostViews}`)
    }
  }

  async prune(maxAgeMs: number): Promise<void> {
    await pruneArchive(this.#store, { maxAgeMs, encryptionKey: this.#encryptionKey })
    this.#prunedBefore = Math.max(this.#prunedBefore, Date.now() - maxAgeMs)
  }

  async restore(target: RestoreTarget | 'promote'): Promise<Copy> {
    const { moment, ...selection } = this.#select(target)
    this.#run.trace('restores', selection)
    // The shipper goes on, so the restore and the verification get the bucket of one instant.
    const store = target === 'promote' ? this.#store : new MemoryStore(new Map(this.#store.objects))
    const encryptionKey = this.#encryptionKey
    const fileSystem = new SimulatedFileSystem()
    const report = await restoreWal(store, LOG, { ...selection, fileSystem, encryptionKey }).catch(error => {
      if (!allows('emptyAtThatTime', target === 'time' && error.message.includes('the log was empty'))) throw error
    })
    if (report === undefined) return this.restore('newest')

    const { lostViews } = report
    if (target === 'newest') {
      const { ok, findings, lostViews: predicted } = await verifyArchive(store, { encryptionKey })
      if (ok !== (lostViews.length === 0) || predicted.join() !== lostViews.join())
        this.#run.alarm('scan:archive:verify-disagrees', `lost: ${lostViews}, found: ${findings[0]?.message}`)
    }
    return {
      source: 'archive',
      fileSystem,
      lostViews,
      unprotected: new Set(moment.unprotected),
      minIndex: moment.index,
    }
  }

  /** Chooses a state within the window of pruning, and the last moment that the model knows before it. */
  #select(target: RestoreTarget | 'promote'): { moment: Moment; at?: number; index?: number; promote?: boolean } {
    const newest = this.#moments.at(-1)!
    const oldestAt = Math.max(this.#moments[0]!.at, this.#prunedBefore, Date.now() - (this.#plan.maxAgeMs ?? Infinity))
    if (target === 'time') {
      const at = this.#random.pick(oldestAt, oldestAt + this.#random.below(Date.now() - oldestAt + 1))
      return { at, moment: this.#moments.findLast(moment => moment.at <= at)! }
    }
    // A restore by index does not undo a later truncation or erasure.
    const moment = this.#moments.find(({ at, unprotected }) => at >= oldestAt && unprotected.size === 0)
    if (target === 'index' && moment !== undefined)
      return { moment, index: moment.index + this.#random.below(newest.index - moment.index + 1) }
    return { moment: newest, promote: target === 'promote' }
  }

  async #flush(index: number, unprotected: Iterable<string>): Promise<void> {
    const isShipped = await Promise.race([this.#shipper!.flush().then(() => true), sleep(PATIENCE_MS)])
    if (!isShipped) this.#run.alarm('scan:never:entries-are-shipped')
    this.#moments.push({ at: Date.now(), index, unprotected: new Set(unprotected) })
  }

  #connect(disk: SimulatedFileSystem): MemoryStore {
    const store = new MemoryStore(this.#store.objects)
    this.#uploadEndedAt = 0
    const transfer = async (...outages: Outage[]) => {
      await sleep(this.#random.next() * LATENCY_MS)
      if (disk.crashed) await never()
      if (outages.some(of => clock.now < this.#outageEnds[of])) throw new Error('The connection was reset')
    }
    store.before = async ({ kind, name }) => {
      if (kind !== 'put' || !name.startsWith('snapshots/')) return transfer('requests')
      this.#uploadEndedAt = Infinity
      await sleep(this.#random.next() * (this.#plan.snapshotDelayMs ?? 0))
      await transfer('requests', 'snapshots')
      this.#run.trace('uploads', name)
    }
    store.after = async ({ kind, name }) => {
      await transfer('answers')
      if (kind === 'put' && name.startsWith('snapshots/')) this.#uploadEndedAt = clock.now
    }
    return store
  }
}
