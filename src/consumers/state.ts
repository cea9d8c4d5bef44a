import type { ConsumableLog, CursorOptions, LogCursor, LogHistory, Position } from '../core/backend.js'
import { WalError } from '../core/errors.js'
import type { ConsumerInfo, From, Logger, WalConsumer } from '../core/types.js'
import { millisecondsOf } from '../core/validate.js'
import { emitIsolated } from '../util/emit.js'
import { nextTick } from '../util/timers.js'
import type { Checkpoint, StoreTerms } from './checkpoint.js'
import { divergedError, lossAt, positionAt } from './position.js'

/** Where reading begins. A time is looked for among the entries up to `upTo`. */
export type Start =
  | { kind: 'start' }
  | { kind: 'index'; index: number }
  | { kind: 'timestamp'; timestamp: number; upTo: number }
  | { kind: 'position'; position: Position }

/** Fixes `'end'` and times at the call. */
export function fixStart(log: ConsumableLog<unknown>, from: From): Start {
  if (from === 'start') return { kind: 'start' }
  if (from === 'end') return { kind: 'index', index: Math.max(log.firstIndex, log.committedIndex + 1) }
  if (typeof from === 'number') return { kind: 'index', index: from }
  const timestamp = millisecondsOf(from.timestamp)
  return { kind: 'timestamp', timestamp, upTo: log.committedIndex }
}

/** Whoever reads under the name. */
export interface ActiveReader {
  /** The position was set anew: what is being read is given up. */
  interrupt(): void
}

export interface ConsumerStateConfig<T> {
  name: string
  log: ConsumableLog<T>
  history: LogHistory
  createCheckpoint: (state: ConsumerState<T>) => Checkpoint
  /** Retention waits also while nobody has opened it, as long as its position is stored. */
  holdsWhenClosed: boolean
  logger?: Logger
}

/** What the last run has failed with, or an entry that is tried again. */
interface Trouble {
  readonly error: unknown
  /** Milliseconds since the Unix epoch. */
  readonly since: number
}

/** What all consumers of one name share in this process: the checkpoint, who reads, and who waits for it. */
export class ConsumerState<T> {
  readonly name: string
  readonly log: ConsumableLog<T>
  readonly history: LogHistory
  readonly checkpoint: Checkpoint
  /** Those that were not closed, and where each begins without a checkpoint. */
  readonly #open = new Map<WalConsumer<T>, Start>()
  readonly #holdsWhenClosed: boolean
  #releaseHold: (() => void) | undefined
  /** Rises with every `seek`: what was handed out before it no longer moves the position. */
  generation = 0
  #reader: ActiveReader | undefined
  /** What `seek` asked for, as long as the checkpoint does not say the same. */
  #sought: Start | undefined
  readonly #waiters = new Set<() => void>()
  readonly #logger: Logger | undefined
  /** By index. */
  readonly #retrying = new Map<number, Trouble>()
  #stopped: Trouble | undefined

  constructor({ name, log, history, createCheckpoint, holdsWhenClosed, logger }: ConsumerStateConfig<T>) {
    this.#holdsWhenClosed = holdsWhenClosed
    this.#logger = logger
    this.name = name
    this.log = log
    this.history = history
    this.checkpoint = createCheckpoint(this)
  }

  // ---- who is there

  get isOpen(): boolean {
    return this.#open.size > 0
  }

  /** As long as there is one, retention waits for it. */
  join(consumer: WalConsumer<T>, start: Start): void {
    this.#open.set(consumer, start)
    this.hold()
  }

  /** Retention waits from now on. */
  hold(): void {
    const { name } = this
    const heldFrom = () => this.heldFrom()
    this.#releaseHold ??= this.log.holdRetention?.({ name, heldFrom, onHeld: held => this.#tell('held', held) })
  }

  /** Another state takes its place. */
  abandon(): void {
    this.#unhold()
  }

  #unhold(): void {
    this.#releaseHold?.()
    this.#releaseHold = undefined
  }

  /** The last one to go lets go of the checkpoint's file. Resolves once the position is stored. */
  async leave(consumer: WalConsumer<T>): Promise<void> {
    this.#open.delete(consumer)
    if (this.isOpen) return this.checkpoint.flush()
    try {
      await this.checkpoint.close()
    } finally {
      const { stored, problem } = this.checkpoint
      const isStored = stored !== undefined || problem !== undefined
      if (!this.isOpen && !(this.#holdsWhenClosed && isStored)) this.#unhold()
    }
  }

  // ---- who reads

  get isActive(): boolean {
    return this.#reader !== undefined
  }

  /** Throws WAL_CONSUMER_ACTIVE when somebody else reads under this name. */
  activate(reader: ActiveReader): void {
    if (this.#reader !== undefined && this.#reader !== reader) {
      const message = `Consumer '${this.name}' of ${this.log.name} is being read already. End that reader first, or take another name.`
      throw new WalError('WAL_CONSUMER_ACTIVE', message)
    }
    this.#reader = reader
    this.#stopped = undefined
    this.hold()
  }

  deactivate(reader: ActiveReader): void {
    if (this.#reader === reader) this.#reader = undefined
  }

  // ---- how it fares

  /** What the last run has failed with, until somebody reads again. */
  get failure(): { readonly error: unknown } | undefined {
    return this.#stopped
  }

  /** A run has failed: those who wait for its progress are told. */
  runFailed(error: unknown, since: number): void {
    this.#retrying.clear()
    this.#stopped = { error, since }
    this.report('warn', { err: error }, 'its run has stopped')
    this.noted()
  }

  runEnded(): void {
    this.#retrying.clear()
  }

  retrying(failed: { index: number; error: unknown; since: number }): void {
    this.#retrying.set(failed.index, failed)
  }

  settled(index: number): void {
    this.#retrying.delete(index)
  }

  report(level: 'warn', fields: object, what: string): void {
    this.#logger?.[level]({ log: this.log.name, consumer: this.name, ...fields }, `consumer ${this.name}: ${what}`)
  }

  #condition(): Pick<ConsumerInfo, 'state' | 'error' | 'since'> {
    const [retrying] = this.#retrying.values()
    if (retrying !== undefined) return { state: 'retrying', error: retrying.error, since: retrying.since }
    if (this.#stopped !== undefined) return { state: 'stopped', ...this.#stopped }
    const { problem } = this.checkpoint
    if (problem !== undefined) return { state: 'stopped', error: problem }
    return { state: this.isActive ? 'running' : 'idle' }
  }

  // ---- where it stands

  /** Index of the last entry that needs no processing; `start` is where a consumer without a checkpoint begins. */
  processedIndex(start: Start = this.#firstStart): number {
    const { noted } = this.checkpoint
    // Where a seek to a time leads is known at the next read.
    if (this.#sought !== undefined && this.#sought.kind !== 'start') return this.log.firstIndex - 1
    if (noted !== undefined) return noted.index
    return start.kind === 'index' ? start.index - 1 : this.log.firstIndex - 1
  }

  lagEntries(start?: Start): number {
    return Math.max(0, this.log.committedIndex - this.processedIndex(start))
  }

  get #firstStart(): Start {
    for (const start of this.#open.values()) return start
    return { kind: 'start' }
  }

  /** Why nothing can be read before a `seek`. */
  get problem(): WalError | undefined {
    const { noted, problem } = this.checkpoint
    if (this.#sought !== undefined) return undefined
    return problem ?? (noted && this.#lossOf(noted))
  }

  /** Opens a cursor where reading goes on; `start`: where it begins without a checkpoint. */
  async openCursor(start: Start, options: CursorOptions<T>, terms: StoreTerms): Promise<LogCursor<T>> {
    const { noted, problem } = this.checkpoint
    if (this.#sought === undefined && problem !== undefined) throw problem
    const chosen = this.#sought ?? (noted ? ({ kind: 'position', position: noted } as const) : start)
    if (chosen.kind === 'start') return this.log.cursor({ ...options, from: 'start' })
    if (chosen.kind === 'position') return this.#openBehind(chosen.position, options, terms)
    const index = chosen.kind === 'index' ? chosen.index : await this.#indexAt(chosen)
    const cursor = this.log.cursor({ ...options, from: index })
    this.#settleAt(positionAt(index - 1, this.history.epochs), terms)
    return cursor
  }

  /** The first entry after `'start'` was read: from now on that is a fixed place. */
  began(firstIndex: number, terms: StoreTerms): void {
    if (this.#sought?.kind === 'start' || this.checkpoint.noted === undefined)
      this.#settleAt(positionAt(firstIndex - 1, this.history.epochs), terms)
  }

  /** Sets where reading goes on; whether that can be, the next read tells. */
  seek(target: Start, terms: StoreTerms): void {
    if (this.checkpoint.problem?.code === 'WAL_UNSUPPORTED_VERSION') throw this.checkpoint.problem
    this.generation++
    this.#stopped = undefined
    this.#sought = target
    const position = this.#storablePosition(target)
    if (position !== undefined) this.checkpoint.move(position, terms)
    if (position !== undefined && target.kind !== 'start') this.#sought = undefined
    this.#reader?.interrupt()
  }

  /** Forgets where it stood, here and on disk. */
  async remove(): Promise<void> {
    this.generation++
    this.#sought = undefined
    await this.checkpoint.remove()
    // Also where somebody still has it open: it is waited for again once it is read from, which may have begun meanwhile, or notes a position.
    if (!this.isActive) this.#unhold()
  }

  #openBehind(position: Position, options: CursorOptions<T>, terms: StoreTerms): LogCursor<T> {
    const loss = this.#lossOf(position)
    if (loss !== undefined) throw loss
    try {
      const cursor = this.log.cursor({ ...options, from: position.index + 1 })
      if (this.#sought !== undefined) this.#settleAt(position, terms)
      return cursor
    } catch (error) {
      // The history is the same but shorter: a backup taken before the consumer came that far.
      if ((error as WalError).code !== 'WAL_INDEX_OUT_OF_RANGE') throw error
      throw divergedError(this.name, { firstIndex: this.log.lastIndex + 1, lastIndex: position.index })
    }
  }

  #settleAt(position: Position, terms: StoreTerms): void {
    this.#sought = undefined
    this.checkpoint.move(position, terms)
  }

  /** The position that `target` stands for, if it is one that reading can go on from. */
  #storablePosition(target: Start): Position | undefined {
    const { firstIndex, lastIndex } = this.log
    const { epochs } = this.history
    if (target.kind === 'timestamp') return undefined
    const index = target.kind === 'start' ? firstIndex - 1 : target.kind === 'index' ? target.index - 1 : undefined
    const position = index === undefined ? (target as { position: Position }).position : positionAt(index, epochs)
    const isInLog = position.index >= firstIndex - 1 && position.index <= lastIndex
    return isInLog && lossAt(position, epochs) === undefined ? position : undefined
  }

  #lossOf(position: Position): WalError | undefined {
    const loss = lossAt(position, this.history.epochs)
    return loss && divergedError(this.name, loss)
  }

  async #indexAt({ timestamp, upTo }: { timestamp: number; upTo: number }): Promise<number> {
    const cursor = this.log.cursor({ from: { timestamp }, to: upTo, live: false, chunkMaxEntries: 1 })
    try {
      return (await cursor.next())?.firstIndex ?? upTo + 1
    } finally {
      cursor.close()
    }
  }

  // ---- who is told

  /** Calls back whenever a position is noted; returns a function that unsubscribes. */
  onNoted(callback: () => void): () => void {
    this.#waiters.add(callback)
    return () => this.#waiters.delete(callback)
  }

  noted(): void {
    if (this.isOpen && this.checkpoint.noted !== undefined) this.hold()
    for (const callback of [...this.#waiters]) callback()
  }

  /** A position before the first entry is no news. */
  stored(index: number): void {
    if (index > 0) this.#tell('checkpoint', index)
  }

  /** The first entry that may have to be read again. */
  heldFrom(): number {
    const { stored } = this.checkpoint
    const processed = this.processedIndex()
    return Math.min(processed, stored?.index ?? processed) + 1
  }

  info(): ConsumerInfo {
    return {
      name: this.name,
      checkpointIndex: this.checkpoint.noted?.index ?? 0,
      lagEntries: this.lagEntries(),
      heldBytes: this.log.heldBytes?.(this.name, this.heldFrom()) ?? this.#unreadBytes(),
      active: this.isActive,
      ...this.#condition(),
    }
  }

  /** Of the segments that hold entries it has yet to process: where nothing is removed by itself, all of that is kept. */
  #unreadBytes(): number {
    const from = this.heldFrom()
    return this.log.segmentInfos().reduce((sum, { lastIndex, bytes }) => sum + (lastIndex >= from ? bytes : 0), 0)
  }

  #tell(name: string, payload: unknown): void {
    const listening = [...this.#open.keys()].filter(consumer => consumer.listenerCount(name as 'held') > 0)
    if (listening.length === 0) return
    nextTick(() => {
      for (const consumer of listening) emitIsolated(consumer, name, [payload])
    })
  }
}
