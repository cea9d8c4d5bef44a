import { monotonic } from '../util/timers.js'
import type { ReadableLog } from './backend/log.js'
import { logClosed, WalError } from './errors.js'
import {
  divergenceAt,
  entryIdAt,
  ifCopied,
  type LogEpoch,
  type LogHistory,
  originIndex,
  type Position,
  parsePosition,
  UNLESS_TRIMMED,
} from './position.js'
import { isWorking } from './status.js'

/** Names the entries of a log, and checks such names against what the log contains now. */
export class History implements LogHistory {
  readonly #log: ReadableLog<unknown>
  readonly #stored: LogHistory

  constructor(log: ReadableLog<unknown>, stored: LogHistory) {
    this.#log = log
    this.#stored = stored
  }

  get logId(): string {
    return this.#stored.logId
  }

  get epochs(): readonly LogEpoch[] {
    return this.#stored.epochs
  }

  /** See `ReadableWal.entryId`. */
  entryId(index: number): string {
    const { name, firstIndex, committedIndex: lastIndex } = this.#log
    if (index >= firstIndex && index <= lastIndex) return this.positionAt(index)
    const message = `Index ${index} is not a committed entry of ${name} (firstIndex ${firstIndex}, committedIndex ${lastIndex}).`
    if (index >= 1 && index < firstIndex) throw new WalError('WAL_TRUNCATED', message, { index, lost: 'before' })
    if (index > lastIndex && this.#log.failure !== undefined) throw this.#log.failure
    throw new WalError('WAL_INDEX_OUT_OF_RANGE', message, { index, firstIndex, lastIndex })
  }

  /** Like entryId(), but also for the index before the first entry. */
  positionAt(index: number): string {
    return entryIdAt(index, this.epochs)
  }

  /** `text` must be well-formed. */
  parse(text: string): Position {
    return parsePosition(text)!
  }

  /** Whether a reader can continue after the position without missing a replaced entry. */
  isValidPosition(text: string): boolean {
    const position = parsePosition(text)
    return position !== undefined && position.index <= this.#log.committedIndex && !this.#hasDiverged(position)
  }

  /** Returns the position, or throws WAL_TRUNCATED if a reader cannot continue after it. */
  resolve(text: string): Position {
    const position = this.parse(text)
    if (this.isValidPosition(text)) return position
    const message = `Position ${text} is not in the history of ${this.#log.name}. The cause may be truncateAfter(), loss of unsynced entries, a restore, or a position from another log. If this is the right log, rebuild what was derived from it, without a position or event id. ${UNLESS_TRIMMED} ${ifCopied(position.index)}`
    throw new WalError('WAL_TRUNCATED', message, { lost: 'after', index: position.index })
  }

  /** Whether the position is beyond what this process has seen of the log, so that it may still turn out to be valid. */
  isUnseen(text: string): boolean {
    const position = this.parse(text)
    if (position.epochCounter > this.epochs.at(-1)!.counter) return true
    return position.index > this.#log.committedIndex && !this.#hasDiverged(position)
  }

  /**
   * Resolves once isValidPosition() is conclusive for an unseen position, which may come from a process that is ahead of
   * this one. Rejects if that cannot be established, because a false WAL_TRUNCATED makes a reader discard its state.
   */
  async catchUpTo(text: string, signal: AbortSignal): Promise<void> {
    const log = this.#log
    // A JetStream writer may not have noticed yet that it was replaced.
    await (log.follower?.reachWriter() ?? log.lease?.confirmAfter(monotonic()))
    if (!this.isUnseen(text)) return
    if (!isWorking(log)) throw log.failure ?? logClosed(log.name)

    // reachWriter() gives up on entries that are not synced yet.
    await log.follower?.catchUp(signal).catch((error: unknown) => {
      if (this.isUnseen(text)) throw error
    })
  }

  /** Whether a replay would start at the index that the log was created with. */
  get hasFirstEntry(): boolean {
    return this.#log.firstIndex <= originIndex(this.epochs)
  }

  #hasDiverged(position: Position): boolean {
    return divergenceAt(position, this.epochs, this.#log.firstIndex) !== undefined
  }
}
