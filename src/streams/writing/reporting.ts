import type { Writable } from 'node:stream'
import type { WalError } from '../../common/errors.js'
import type { StreamReport, WalWritable } from '../../common/types/write-streams.js'
import { nextTick } from '../../util/timers.js'
import { FIRST_LINE, type LineSource, writeNothing } from '../input/first-line.js'
import { type Callback, destroyedError, settle } from '../node/lifecycle.js'
import type { Appender } from './appender.js'

type Reporting = Pick<WalWritable, keyof StreamReport | 'unterminatedBytes' | 'settled'>
type ReportingClass<Options, Stream> = new (
  appender: Appender<unknown, unknown>,
  options: Options,
) => Stream & Reporting

/**
 * Extends a stream class with what its Appender reports: the totals, and the commit of each write. writable() and
 * transform() have different base classes, so they cannot inherit this from a common one.
 */
export function withReport<Options, Stream extends Writable>(Base: new (options: Options) => Stream) {
  class ReportingStream extends (Base as new (options: Options) => Writable) implements Reporting {
    readonly #appender: Appender<unknown, unknown>
    /** The commit that the newest callback still waits for. */
    #awaitedCommit: Promise<void> | undefined

    constructor(appender: Appender<unknown, unknown>, options: Options) {
      super(options)
      this.#appender = appender
      appender.pacing.stream = this
      appender.onLineDue(writeNothing.bind(this))
      this.on('pipe', (source: LineSource) => appender.watchFirstLine(source[FIRST_LINE]))
    }

    override write(chunk: unknown, encoding?: BufferEncoding | Callback, callback?: Callback): boolean {
      if (typeof encoding === 'function') return this.#write(chunk, undefined, encoding)
      return this.#write(chunk, encoding, typeof callback === 'function' ? callback : undefined)
    }

    #write(chunk: unknown, encoding: BufferEncoding | undefined, callback: Callback | undefined): boolean {
      if (!this.#appender.isAbandoned)
        return super.write(chunk, encoding as BufferEncoding, callback && this.#afterCommit(callback))
      // A source may still be piped in. A write after end() would destroy the chunks that disposal is storing.
      if (callback !== undefined) nextTick(callback, destroyedError())
      return false
    }

    /** Only the caller's callback waits, and not the next chunk. pipeline() and loggers pass none, so they pay nothing. */
    #afterCommit(callback: Callback): Callback {
      this.#appender.stopHoldingLines()
      return error => {
        // After a tail truncation, other entries can commit at the indexes of this chunk.
        const failure = error ?? ((this.errored as WalError | null)?.lost === 'after' ? this.errored : undefined)
        // A failure must not overtake earlier callbacks, or a sender that matches answers by their order would mix them up.
        // If the stream is aborted in the tick in which an invalid record was written, later callbacks can still run
        // first. Each has its own outcome.
        const commit = failure ? this.#awaitedCommit : this.#appender.committed()
        if (commit === undefined) return callback(failure)
        this.#awaitedCommit = commit
        settle(commit, commitError => {
          if (this.#awaitedCommit === commit) this.#awaitedCommit = undefined
          callback(failure ?? commitError)
        })
      }
    }

    get committedEntries(): number {
      return this.#appender.report.committedEntries
    }

    get firstIndex(): number | undefined {
      return this.#appender.report.firstIndex
    }

    get lastIndex(): number | undefined {
      return this.#appender.report.lastIndex
    }

    get skippedChunks(): number {
      return this.#appender.report.skippedChunks
    }

    get unterminatedBytes(): number {
      return this.#appender.unterminatedBytes
    }

    settled(): Promise<StreamReport> {
      return this.#appender.settled()
    }
  }
  return ReportingStream as unknown as ReportingClass<Options, Stream>
}
