import type { TruncationListener } from '../../common/backend/log.js'
import type { WalError } from '../../common/errors.js'
import type { LogWriter } from './log-writer.js'

/** The members of a writable backend that its writer answers in the same way on any storage. */
export abstract class WriterLog<In> {
  abstract readonly writer: LogWriter<In>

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

  onTailTruncation(listener: TruncationListener): () => void {
    return this.writer.tailTruncator.onTailTruncation(listener)
  }
}
