import type { StreamReport, WalWritable } from '../core/types/write-streams.js'
import type { Appender } from './appender.js'

type Reporting = Pick<WalWritable, keyof StreamReport | 'unterminatedBytes' | 'settled'>
type ReportingClass<Options, Stream> = new (
  appender: Appender<unknown, unknown>,
  options: Options,
) => Stream & Reporting

/**
 * Extends a stream class with the report of its Appender. writable() and transform() have different base classes, so
 * they cannot inherit it from a common one.
 */
export function withReport<Options, Stream extends object>(Base: new (options: Options) => Stream) {
  class ReportingStream extends (Base as new (options: Options) => object) implements Reporting {
    readonly #appender: Appender<unknown, unknown>

    constructor(appender: Appender<unknown, unknown>, options: Options) {
      super(options)
      this.#appender = appender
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
