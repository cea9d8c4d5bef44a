import { randomBytes } from 'node:crypto'
import type { BackupOptions, LogBackend, RetentionHold } from '../core/backend.js'
import { unsupported } from '../core/capabilities.js'
import type { BackupReport, WalStats } from '../core/types.js'
import { assertCanTruncate, truncatedAfter } from '../log/reading/errors.js'
import { type ControlState, epochsFrom, withCut, withEpoch } from './control.js'
import type { JetStreamRetention } from './retention.js'
import { type JetStreamLogConfig, JetStreamWriting } from './writing.js'

/** A log whose entries lie in a stream of a cluster, open for writing. */
export class JetStreamLog<T, In = T> extends JetStreamWriting<T, In> implements LogBackend<T, In> {
  constructor(config: JetStreamLogConfig<T, In>, retention?: (log: JetStreamLog<T, In>) => JetStreamRetention) {
    super(config)
    this.retention = retention?.(this)
  }

  async truncateAfter(index: number): Promise<void> {
    this.assertAccepting()
    this.#assertCutAfter(index)
    if (index === this.lastIndex) return this.committed(index)
    let term = index < this.firstIndex ? 0 : this.composer.termOf(index)
    if (term === undefined) {
      term = (await this.frames.holding(index)).termOf(index)
      this.assertAccepting()
      this.#assertCutAfter(index)
    }
    await this.#takeBack(index, 'after', term)
  }

  #assertCutAfter(index: number): void {
    const { firstIndex, lastIndex } = this
    assertCanTruncate('truncateAfter', index, this, index <= lastIndex && index >= firstIndex - 1)
  }

  async reset(nextIndex: number): Promise<void> {
    this.assertAccepting()
    assertCanTruncate('reset', nextIndex, this, nextIndex >= 1)
    await this.#purge(await this.#takeBack(nextIndex - 1, 'reset', 0))
  }

  #takeBack(lastIndex: number, side: 'after' | 'reset', term: number): Promise<number> {
    const kept = side === 'reset' ? 0 : lastIndex
    const upTo = this.lastIndex
    const before = this.epochs
    this.#cutDrafts(kept)
    this.lastIndex = lastIndex
    this.committedIndex = side === 'reset' ? lastIndex : Math.min(this.committedIndex, lastIndex)
    if (side === 'reset') this.firstIndex = lastIndex + 1
    this.epochs = withEpoch(before, lastIndex + 1, randomBytes(8).toString('hex'))
    this.composer.restart(lastIndex, term, this.epochs.at(-1)!)
    const { firstIndex, epochs } = this
    const stored = this.operate((state, seq) =>
      cutState({ ...state, lastTerm: term, epochs }, { side, seq, firstIndex, next: lastIndex + 1 }),
    )
    this.backlog.commits.rejectAbove(kept, index => truncatedAfter(index, lastIndex), upTo)
    for (const cursor of [...this.openCursors]) cursor.truncated(lastIndex, kept)
    for (const listener of [...this.takeBackListeners]) listener(kept)
    this.settleWaiters()
    return stored.then(seq => {
      this.frames.cut()
      for (const cursor of this.openCursors) cursor.invalidate()
      this.publisher.publishEvent('truncate', { firstIndex, lastIndex, side })
      return seq
    })
  }

  /** Of what waits or is under way nothing above an index counts any more. */
  #cutDrafts(kept: number): void {
    for (const draft of [...this.sent, ...this.composer.waiting]) {
      const above = draft.bytesAbove(Math.max(kept, this.committedIndex)) - draft.bytesAbove(draft.keptTo)
      this.backlog.remove(Math.max(0, above))
      draft.keptTo = Math.min(draft.keptTo, kept)
    }
  }

  async truncateBefore(index: number): Promise<void> {
    if (this.status !== 'paused') this.assertAccepting()
    assertCanTruncate('truncateBefore', index, this, index <= this.lastIndex + 1)
    if (index <= this.firstIndex) return
    if (index - 1 > this.committedIndex) await this.committed(index - 1)
    const lowest = await this.#lowestNeeded(index)
    const seq = await this.#moveStart(index)
    await this.#purge(lowest ?? seq)
    if (this.status === 'paused') void this.fullStream.tryHeld()
  }

  /** The message that holds an index; undefined: none does yet. */
  async #lowestNeeded(index: number): Promise<number | undefined> {
    return index <= this.committedIndex ? (await this.frames.holding(index)).seq : undefined
  }

  async #moveStart(index: number): Promise<number> {
    const change = (state: ControlState) => ({
      ...state,
      firstIndex: Math.max(state.firstIndex, index),
      epochs: epochsFrom(state.epochs, index),
    })
    const stored = this.operate(change, true)
    if (this.status === 'paused') void this.fullStream.makeRoom()
    const seq = await stored
    this.firstIndex = Math.max(this.firstIndex, index)
    this.wakeCursors()
    this.publisher.publishEvent('truncate', { firstIndex: index, lastIndex: this.lastIndex, side: 'before' })
    return seq
  }

  async #purge(seq: number): Promise<void> {
    await this.frames.retrying('removing', () => this.config.api.purge({ seq }))
    this.frames.purgedBelow(seq)
  }

  rotate(): never {
    throw unsupported(this, 'rotate')
  }

  backup(directory: string, options?: BackupOptions): Promise<BackupReport> {
    return this.config.backup(directory, options)
  }

  readonly holdRetention = (hold: RetentionHold): (() => void) => this.retention?.hold(hold) ?? (() => {})
  readonly heldBytes = (name: string, heldFrom: number) => this.retention?.heldBytes(name, heldFrom) ?? 0

  stats(): Omit<WalStats, 'openTransactions' | 'consumers'> {
    return {
      ...this.statistics.snapshot(),
      pendingBytes: this.backlog.bytes,
      pendingEntries: this.lastIndex - this.committedIndex,
      segments: 0,
      usedBytes: this.retention?.usedBytes ?? 0,
      cursors: this.openCursors.size,
      io: 'buffered',
      fallbackReads: this.healed,
    }
  }
}

/** What the log is once its end was cut, or all of it. */
function cutState(
  state: ControlState,
  { side, seq, firstIndex, next }: { side: 'after' | 'reset'; seq: number; firstIndex: number; next: number },
): ControlState {
  if (side === 'reset') return { ...state, firstIndex, next, base: seq, cuts: [] }
  return { ...state, next, cuts: withCut(state.cuts, { seq, next }) }
}
