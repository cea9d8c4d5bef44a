import { context, type Span, SpanKind, type Tracer, trace } from '@opentelemetry/api'
import type { ConsumerOptions, EntryInput, EntryOptions, Wal, WalReader, WalTransaction } from '../../core/types.js'
import { checkArgument, checkOptions, rules } from '../../core/validate.js'
import { CommitSpans } from './commits.js'
import { ended, tracedConsumer } from './consumer.js'
import { overriding } from './overriding.js'
import { withTraceparent } from './traceparent.js'

export interface TraceOptions {
  /** For example, `trace.getTracer('orders')` from `@opentelemetry/api`. */
  tracer: Tracer
  /**
   * Stores a W3C Trace Context `traceparent` header (about 75 bytes) with each entry, so that consumers in any process
   * continue the producer's trace. An existing `traceparent` header is preserved. Default: false.
   */
  traceparent?: boolean
}

const optionRules = {
  tracer: {
    must: 'be an OpenTelemetry tracer',
    isType: (value: unknown) => typeof (value as Tracer | undefined)?.startSpan === 'function',
    required: true,
  },
  traceparent: rules.boolean,
} as const

/**
 * Wraps a log or follower with OpenTelemetry tracing. The wrapper creates three kinds of span:
 *
 * `walrus append` lasts from `append`, `appendBatch`, `appendEntries`, `submit` or a transaction's `commit` until the
 * entries are committed or rejected. `walrus commit` covers one group commit. `walrus process` covers one handler call
 * of `consumer.run()`. Appends through streams or through the unwrapped log are not traced.
 *
 * @throws WAL_INVALID_OPTION, or TypeError if `wal` is not a log.
 */
export function traced<W extends WalReader<unknown>>(wal: W, options: TraceOptions): W {
  checkArgument('traced()', 'wal', wal, {
    must: 'be a log returned by openWal() or followWal()',
    isType: value => typeof (value as WalReader<unknown> | undefined)?.consumer === 'function',
  })
  checkOptions('traced()', options, optionRules)
  const { tracer } = options
  const { directory } = wal
  const consumer = (name: string, given?: ConsumerOptions<unknown>) =>
    tracedConsumer(wal.consumer(name, given), { tracer, directory })
  const isWriter = typeof (wal as unknown as Partial<Wal<unknown>>).append === 'function'
  const writing = isWriter ? new TracedWriting(wal as unknown as Wal<unknown, never>, options).methods() : {}
  return overriding<WalReader<unknown>>(wal, { consumer, ...writing } as Partial<WalReader<unknown>>) as W
}

class TracedWriting {
  readonly #wal: Wal<unknown, never>
  readonly #tracer: Tracer
  readonly #stores: boolean
  readonly #commits: CommitSpans

  constructor(wal: Wal<unknown, never>, { tracer, traceparent = false }: TraceOptions) {
    this.#wal = wal
    this.#tracer = tracer
    this.#stores = traceparent
    this.#commits = new CommitSpans(wal, tracer)
  }

  methods(): Partial<Wal<unknown, never>> {
    const wal = this.#wal
    return {
      append: (data, given) => this.#appended(1, span => wal.append(data, this.#marked(given, span))),
      appendBatch: (data, given) =>
        this.#appended(data.length, span => wal.appendBatch(data, this.#marked(given, span))),
      appendEntries: (entries, given) =>
        this.#appended(entries.length, span => wal.appendEntries(this.#allMarked(entries, span), given)),
      submit: (data, given) => this.#submitted(span => wal.submit(data, this.#marked(given, span))),
      transaction: given => this.#transaction(wal.transaction(given)),
    }
  }

  #start(entries: number): Span {
    const attributes = { 'walrus.log': this.#wal.directory, 'walrus.entries': entries }
    return this.#tracer.startSpan('walrus append', { kind: SpanKind.PRODUCER, attributes })
  }

  #marked<O extends EntryOptions>(given: O | undefined, span: Span): O | undefined {
    if (!this.#stores) return given
    return { ...given, headers: withTraceparent(given?.headers, span.spanContext()) } as O
  }

  #allMarked(entries: readonly EntryInput<never>[], span: Span): readonly EntryInput<never>[] {
    // Pass invalid input through so that the log reports its usual error.
    if (!this.#stores || !Array.isArray(entries)) return entries
    return entries.map(entry => (typeof entry === 'object' && entry !== null ? this.#marked(entry, span)! : entry))
  }

  /** Indexes are assigned synchronously, so the change in lastIndex identifies the appended entries. */
  #accept<R>(span: Span, call: () => R): R {
    const before = this.#wal.lastIndex
    const result = call()
    const { lastIndex } = this.#wal
    if (lastIndex > before) {
      span.setAttributes({ 'walrus.first_index': before + 1, 'walrus.last_index': lastIndex })
      this.#commits.accepted(lastIndex, span)
    }
    return result
  }

  #appended<R>(entries: number, call: (span: Span) => Promise<R>): Promise<R> {
    const span = this.#start(entries)
    return ended(span, () => this.#accept(span, () => call(span)))
  }

  #submitted(call: (span: Span) => number): number {
    const span = this.#start(1)
    let index: number
    try {
      index = this.#accept(span, () => call(span))
    } catch (error) {
      void ended(span, () => Promise.reject(error)).catch(() => undefined)
      throw error
    }
    // The caller gets any error from its own waitForCommit(). This wait only ends the span.
    void ended(span, () => this.#wal.waitForCommit(index, { ref: false })).catch(() => undefined)
    return index
  }

  #transaction(transaction: WalTransaction<never>): WalTransaction<never> {
    const append: WalTransaction<never>['append'] = (data, given) => {
      const span = trace.getSpan(context.active())
      transaction.append(data, span === undefined ? given : this.#marked(given, span))
    }
    const commit: WalTransaction<never>['commit'] = given => this.#appended(0, () => transaction.commit(given))
    return overriding(transaction, { append, commit })
  }
}
