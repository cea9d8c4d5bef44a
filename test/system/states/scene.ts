// The log of one cell, and the steps that states, calls and sequels share. Each step tells the oracle what it claims.
import { Subject } from 'rxjs'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { follow } from '../../../src/file-backend/follow.js'
import { text, type Wal, type WalError, type WalFollower } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { Disk } from '../../helpers/disks/disk.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { type LogOptions, openLog } from '../../helpers/open-log.js'
import { check, type Level, Oracle, type Write } from './oracle.js'
import { idOf } from './recover.js'

/**
 * What may keep a call from settling: accepted writes that lack space, any pause, or anything until the log is closed. Without
 * this, a call must settle even while the log is full.
 */
export type Patience = 'accepted' | 'space' | 'close'

/** The codes that say that a call has changed nothing. */
const REFUSALS = ['WAL_NO_SPACE', 'WAL_CLOSED', 'WAL_BACKPRESSURE', 'WAL_INDEX_OUT_OF_RANGE']
/** Several sectors, so that a failed fsync loses some of each entry. */
const ENTRY_BYTES = 1200
/** The keys of the entries 1 to 8, in two segments. Entry 7 deletes its key. */
const STORED_KEYS = ['deleted', 'replaced', 'a', 'b', 'a', 'b', 'deleted', 'a']
const STORED: Write[] = STORED_KEYS.map((key, at) => ({
  id: at + 1,
  index: at + 1,
  key,
  deletes: at === 6 ? 'key' : undefined,
}))
const COMMON = { reserveBytes: 16_384, segmentMaxBytes: 131_072, highWaterMark: 4000 }

export const payload = (id: number, bytes = ENTRY_BYTES) => `#${id}:`.padEnd(bytes, 'x')

let template: SimulatedFileSystem

/** Writes the log with which every cell begins. */
export async function createTemplate(): Promise<void> {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs, { ...COMMON, clock: new ManualClock() })
  for (const { id, key, deletes } of STORED) {
    await wal.append(payload(id, 200), { key, deletes, producer: { id: 'retired', sequence: id } })
    if (id === 4) await wal.rotate()
  }
  await wal.close()
  template = fs
}

export class Scene {
  wal!: Wal<string>
  follower: WalFollower<string> | undefined
  readonly options: LogOptions
  readonly disk: Disk
  readonly oracle: Oracle
  readonly clock = new ManualClock()
  readonly logging = fakeLogger()
  readonly trigger = new Subject<void>()
  readonly pending = new Set<{ name: string; patience: Patience | undefined }>()
  /** The writes whose call has resolved. Unlike `committedIndex`, this does not fall back when the log fails. */
  readonly resolved: Write[] = []
  /** Error codes whose cause has occurred. */
  readonly causes = new Set<string>()
  /** Resolves after the sequel. Slow readers and handlers wait for it. */
  readonly aftermath = deferred<void>()
  /** Checks for the time when a log that still works has come to rest. */
  readonly atRest: (() => unknown)[] = []
  /** The appends before the state and after its end are ordinary ones, and not worth a copy of the disk. */
  isOverlapping = false
  /** Set once a scanLog() view exists, which may refuse truncateBefore(). */
  hasView = false
  hasShipper = false
  hasFailed = false
  hasLostLock = false
  isClosing = false
  /** The status of the writer and the follower at their first close(). */
  readonly #statusAtClose = new Map<WalFollower<string>, string>()
  #hasFollowerSeenCut = false
  #lastId = STORED.length

  /** Opens a log with ten entries. The last two are not synced unless the policy does that, and 9 replaces 2. */
  static async open(options: LogOptions, hasFollower = false): Promise<Scene> {
    const scene = new Scene(template.crashImage({ seed: 1 }), options)
    const { disk, clock, logging, trigger } = scene
    if (hasFollower) await scene.#follow()
    scene.wal = await openLog(disk.fs, { ...COMMON, ...options, clock, logger: logging.logger, rotation: { trigger } })
    scene.wal.setMaxListeners(0).on('fail', () => (scene.hasFailed = true))
    await Promise.all([scene.send({ key: 'replaced', deletes: 'earlier' }), scene.send()])
    if (hasFollower) for (const ms of [10, 100]) await scene.advance(ms)
    return scene
  }

  private constructor(fs: SimulatedFileSystem, options: LogOptions) {
    this.options = options
    this.disk = new Disk(fs)
    this.oracle = new Oracle(this.disk)
    this.oracle.writes.push(...STORED)
  }

  async #follow(): Promise<void> {
    const options = { fileSystem: this.disk.fs, encoding: text(), logger: this.logging.logger }
    this.follower = (await follow('/log', options, this.clock)).wal as WalFollower<string>
    this.follower.on('truncate', ({ side }) => (this.#hasFollowerSeenCut ||= side !== 'before'))
  }

  /** What an append promises. */
  get acknowledged(): Level {
    return this.options.sync === 'always' ? 'durable' : 'committed'
  }

  /** The writes so far, including those that the log has discarded. */
  get accepted(): Write[] {
    return [...this.oracle.writes]
  }

  /** The entries that have been accepted so far, up to this index. */
  upTo(index: number): Write[] {
    return this.oracle.writes.filter(write => !write.isEmpty && write.index <= index)
  }

  /** Like `upTo()`, but a follower may still show the entries that a truncation has replaced. */
  shownBy(log: WalFollower<string>, index = log.committedIndex): Write[] {
    const isCurrent = log === this.wal || (this.#hasFollowerSeenCut && this.oracle.cuts.size === 1)
    return this.upTo(isCurrent ? index : Math.min(index, this.oracle.lastUncutIndex))
  }

  get newestEntry(): Write {
    return this.upTo(Infinity).at(-1)!
  }

  hasFailedBeforeClose(log: WalFollower<string>): boolean {
    return this.#statusAtClose.get(log) === 'failed'
  }

  newPayload(bytes?: number): string {
    return payload(++this.#lastId, bytes)
  }

  async advance(ms: number): Promise<void> {
    this.clock.advance(ms)
    await this.disk.idle()
  }

  /** Starts a call that must settle, and may reject only for a cause that has occurred. Resolves with its success. */
  async start(name: string, call: () => unknown, patience?: Patience): Promise<boolean> {
    const item = { name, patience }
    this.pending.add(item)
    try {
      await call()
      return true
    } catch (error) {
      if (!this.#hasCause(error as WalError)) this.oracle.problems.push(`${name}: ${error}`)
      return false
    } finally {
      this.pending.delete(item)
    }
  }

  #hasCause({ code }: WalError): boolean {
    if (this.causes.has(code)) return true
    if (code === 'WAL_FAILED' || code === 'WAL_IO') return this.disk.failures.length > 0
    return code === 'WAL_NO_SPACE' && this.disk.wasFull
  }

  // ---- Steps

  /** Runs a call that accepts or refuses these payloads at once, and resolves with the last index when it has stored them. */
  async append(payloads: string[], call: () => Promise<number>, fields: Partial<Write> = {}): Promise<void> {
    const { wal, oracle } = this
    const { lastIndex } = wal
    const writes = payloads.map((data, at) => ({ id: idOf(data), index: lastIndex + 1 + at, ...fields }))
    if (wal.writableNeedDrain) this.causes.add('WAL_BACKPRESSURE')
    const mayAccept = wal.status === 'open'
    try {
      const appending = call()
      if (wal.lastIndex > lastIndex) oracle.writes.push(...writes)
      check((await appending) === lastIndex + writes.length, 'resolved with a wrong index')
      check(mayAccept, 'was accepted by a log that is not open')
      this.resolved.push(...writes)
      if (this.isOverlapping) oracle.claimStored(this.acknowledged, 'an append', writes)
    } catch (error) {
      if (REFUSALS.includes((error as WalError).code)) for (const { id } of writes) oracle.refused.add(id)
      throw error
    }
  }

  /** Appends one entry with a key and a producer. */
  send({ bytes = ENTRY_BYTES, key = 'a', deletes }: Partial<Write> & { bytes?: number } = {}): Promise<boolean> {
    const data = this.newPayload(bytes)
    const call = () =>
      this.wal.append(data, { key, deletes, timestamp: 1, producer: { id: 'source', sequence: idOf(data) } })
    return this.start('an append', () => this.append([data], call, { key, deletes, producer: 'source' }), 'accepted')
  }

  sendEmptyBatch(): Promise<boolean> {
    const { wal, oracle } = this
    const write = { id: ++this.#lastId, index: wal.lastIndex, isEmpty: true, producer: 'source' }
    const call = async () => {
      const { pendingBytes } = wal.stats()
      const appending = wal.appendBatch([], { producer: { id: write.producer, sequence: write.id } })
      if (wal.stats().pendingBytes > pendingBytes) oracle.writes.push(write)
      await appending
      this.resolved.push(write)
      oracle.claimStored(this.acknowledged, 'an empty batch', [write])
    }
    return this.start('an empty batch', call, 'accepted')
  }

  sync(): Promise<boolean> {
    const { wal, oracle, accepted } = this
    const call = () => wal.sync().then(() => oracle.claimStored('durable', 'sync()', accepted))
    return this.start('sync()', call, 'accepted')
  }

  rotate(): Promise<boolean> {
    const { wal, oracle } = this
    const entries = this.upTo(Infinity)
    const call = async () => {
      const sealed = await wal.rotate()
      oracle.claimStored('durable', 'rotate()', entries)
      if (sealed === undefined) return
      const next = sealed.lastIndex + 1
      const isGone = (firstIndex: number) => firstIndex > next || oracle.cuts.size > 0
      oracle.claim('durable', 'a segment has begun', log => log.segments.includes(next) || isGone(log.firstIndex))
    }
    return this.start('rotate()', call, 'accepted')
  }

  /** Allows the log to delete the entries before `index`. */
  release(index: number): void {
    this.oracle.keepsFrom = Math.max(this.oracle.keepsFrom, index)
    this.causes.add('WAL_TRUNCATED')
  }

  truncateBefore(index: number): Promise<boolean> {
    const { wal, oracle } = this
    this.release(index)
    if (this.hasView) this.causes.add('WAL_UNSUPPORTED')
    const call = async () => {
      await wal.truncateBefore(index, { keepHeld: false })
      check(wal.firstIndex >= index, 'resolved before firstIndex had moved')
      oracle.claim('durable', `the entries before ${index} are gone`, log => log.firstIndex >= index)
    }
    return this.start('truncateBefore()', call, index > wal.committedIndex + 1 ? 'accepted' : undefined)
  }

  truncateAfter(index: number): Promise<boolean> {
    return this.start('truncateAfter()', () => this.#cut(index, () => this.wal.truncateAfter(index)))
  }

  reset(nextIndex: number): Promise<boolean> {
    this.release(nextIndex)
    return this.start('reset()', () => this.#cut(0, () => this.wal.reset(nextIndex)))
  }

  async #cut(index: number, call: () => Promise<void>): Promise<void> {
    const { oracle } = this
    const cut = { index, lastId: this.#lastId }
    const victims = oracle.writes.filter(write => write.index > index)
    oracle.cuts.add(cut)
    this.causes.add('WAL_TRUNCATED').add('WAL_BACKPRESSURE').add('WAL_INDEX_OUT_OF_RANGE')
    try {
      await call()
    } catch (error) {
      if (REFUSALS.includes((error as WalError).code)) oracle.cuts.delete(cut)
      throw error
    }

    if (victims.length > 0) oracle.claimStored('durable', 'a truncation', this.upTo(index))
    oracle.claim('durable', `the entries after ${index} are gone`, log =>
      victims.every(({ id, index }) => log.entries.get(index)?.id !== id && log.sequences.get('source') !== id),
    )
  }

  close(): Promise<boolean> {
    const { wal, oracle, accepted } = this
    this.#statusAtClose.set(wal, this.#statusAtClose.get(wal) ?? wal.status)
    this.isClosing = true
    this.causes.add('WAL_CLOSED')
    return this.start('close()', async () => {
      await wal.close().finally(() => check(wal.status === 'closed', `left the log ${wal.status}`))

      // Only a log that was already paused or failed may resolve after a loss, and only if it has reported that.
      const hasDiscarded = this.logging.lines.some(({ message }) => message?.includes('discarded'))
      const mayLose = this.#statusAtClose.get(wal) !== 'open'
      const kept = this.upTo(hasDiscarded || this.hasFailed ? wal.lastIndex : Infinity)
      oracle.claimStored('durable', 'close()', mayLose ? kept : accepted)
    })
  }

  closeFollower(): void {
    const { follower } = this
    if (follower === undefined) return
    this.#statusAtClose.set(follower, this.#statusAtClose.get(follower) ?? follower.status)
    this.causes.add('WAL_CLOSED')
    void this.start('close() of the follower', () => follower.close())
  }
}
