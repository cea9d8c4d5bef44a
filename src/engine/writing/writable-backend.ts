import type { FindHold } from '../../common/backend/holds.js'
import type { TruncationListener } from '../../common/backend/log.js'
import { EndListeners } from '../../common/end-listeners.js'
import type { WalError } from '../../common/errors.js'
import type { LogWriter } from './log-writer.js'

/** The members of a writable backend that its writer answers in the same way on any storage. */
export abstract class WritableBackend<In> {
  abstract readonly writer: LogWriter<In>
  protected readonly endListeners = new EndListeners(() => this.failure)

  get firstIndex(): number {
    return this.writer.watermarks.firstIndex
  }

  get lastIndex(): number {
    return this.writer.watermarks.lastIndex
  }

  get committedIndex(): number {
    return this.writer.watermarks.committedIndex
  }

  get endAtFailure(): number {
    return this.writer.watermarks.endAtFailure
  }

  get failure(): WalError | undefined {
    return this.writer.failure
  }

  committed(index: number, signal?: AbortSignal, isPatient?: boolean): Promise<void> {
    return this.writer.committed(index, signal, isPatient)
  }

  durable(index: number, signal?: AbortSignal): Promise<void> {
    return this.writer.durable(index, signal)
  }

  truncateBefore(index: number, findHold?: FindHold): Promise<void> {
    return this.writer.headTruncator.truncateBefore(index, findHold)
  }

  truncateAfter(index: number): Promise<void> {
    return this.writer.tailTruncator.truncateAfter(index)
  }

  reset(nextIndex: number): Promise<void> {
    return this.writer.tailTruncator.reset(nextIndex)
  }

  onEnd(listener: (error: WalError | undefined) => void): () => void {
    return this.endListeners.add(listener)
  }

  onTailTruncation(listener: TruncationListener): () => void {
    return this.writer.tailTruncator.onTailTruncation(listener)
  }
}
