import { context, type Span, SpanKind, type Tracer, trace } from '@opentelemetry/api'
import { canAppend } from '../../core/internals.js'
import type {
  AppendOptions,
  ConsumerOptions,
  EntryInput,
  EntryOptions,
  IndexRange,
  ReadableWal,
  Wal,
  WalReader,
  WalTransaction,
} from '../../core/types.js'
import { checkArgument, checkOptions, rules } from '../../core/validate.js'
import { withOverrides } from '../../util/overrides.js'
import { CommitSpans } from './commits.js'
import { endSpanAfter, tracedConsumer } from './consumer.js'
import { withTraceparent } from './traceparent.js'

export interface TraceOptions {
  /** For example, `trace.getTracer('orders')` from `@opentelemetry/api`. */
  tracer: Tracer
  /**
   * Stores a W3C Trace Context `traceparent` header (about 75 bytes) with each entry, so that consumers in any process
   * continue the producer's trace. An existing `traceparent` header is preserved. Default: false.
   */
  traceparent?: boolean | undefined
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
 * of `consumer.run()`. Appends through streams or through the unwrapped log are not traced. A shared log has no
 * `walrus commit` spans, because its owner commits.
 *
 * @throws WAL_INVALID_OPTION, or TypeError if `wal` is not a log.
 */
export function traced<W extends ReadableWal<unknown>>(wal: W, options: TraceOptions): W {
  checkArgument('traced()', 'wal', wal, {
    must: 'be a log returned by openWal(), followWal() or shareWal()',
    isType: value => typeof (value as WalReader<unknown> | undefined)?.consumer === 'function',
  })
  checkOptions('traced()', options, optionRules)
  const { tracer } = options
  const reader = wal as ReadableWal<unknown> as WalReader<unknown>
  const { directory } = wal
  const consumer = (name: string, callOptions?: ConsumerOptions<unknown>) =>
    tracedConsumer(reader.consumer(name, callOptions), { tracer, directory })
  const writing = canAppend(wal) ? new TracedAppends(wal as unknown as Wal<unknown, never>, options).methods() : {}
  return withOverrides(reader, { consumer, ...writing } as Partial<WalReader<unknown>>) as ReadableWal<unknown> as W
}

class TracedAppends {
  readonly #wal: Wal<unknown, never>
  readonly #tracer: Tracer
  readonly #storesTraceparent: boolean
  /** Undefined for a shared log. */
  readonly #commits: CommitSpans | undefined

  constructor(wal: Wal<unknown, never>, { tracer, traceparent = false }: TraceOptions) {
    this.#wal = wal
    this.#tracer = tracer
    this.#storesTraceparent = traceparent
    this.#commits = 'submit' in wal ? new CommitSpans(wal, tracer) : undefined
  }

  methods(): Partial<Wal<unknown, never>> {
    const wal = this.#wal
    const appends: Partial<Wal<unknown, never>> = {
      append: (data, callOptions) =>
        this.#traceAppend(1, span => wal.append(data, this.#withHeader(callOptions, span))),
      appendBatch: ((data: readonly never[], callOptions?: AppendOptions) =>
        this.#traceAppend(data.length, span => wal.appendBatch(data, this.#withHeader(callOptions, span)))) as Wal<
        unknown,
        never
      >['appendBatch'],
      appendEntries: (entries, callOptions) =>
        this.#traceAppend(entries.length, span => wal.appendEntries(this.#withHeaders(entries, span), callOptions)),
    }
    if (this.#commits === undefined) return appends
    return {
      ...appends,
      submit: (data, callOptions) => this.#traceSubmit(span => wal.submit(data, this.#withHeader(callOptions, span))),
      transaction: callOptions => this.#transaction(wal.transaction(callOptions)),
    }
  }

  #start(entries: number): Span {
    const attributes = { 'walrus.log': this.#wal.directory, 'walrus.entries': entries }
    return this.#tracer.startSpan('walrus append', { kind: SpanKind.PRODUCER, attributes })
  }

  #withHeader<O extends EntryOptions>(callOptions: O | undefined, span: Span): O | undefined {
    if (!this.#storesTraceparent) return callOptions
    return { ...callOptions, headers: withTraceparent(callOptions?.headers, span.spanContext()) } as O
  }

  #withHeaders(entries: readonly EntryInput<never>[], span: Span): readonly EntryInput<never>[] {
    // Pass invalid input through so that the log reports its usual error.
    if (!this.#storesTraceparent || !Array.isArray(entries)) return entries
    return entries.map(entry => (typeof entry === 'object' && entry !== null ? this.#withHeader(entry, span)! : entry))
  }

  /** Indexes are assigned synchronously, so the change in lastIndex identifies the appended entries. */
  #accept<R>(span: Span, call: () => R): R {
    const before = this.#wal.lastIndex
    const result = call()
    const { lastIndex } = this.#wal
    if (lastIndex > before) {
      span.setAttributes({ 'walrus.first_index': before + 1, 'walrus.last_index': lastIndex })
      this.#commits!.accepted(lastIndex, span)
    }
    return result
  }

  #traceAppend<R extends number | IndexRange>(entries: number, call: (span: Span) => Promise<R>): Promise<R> {
    const span = this.#start(entries)
    if (this.#commits !== undefined) return endSpanAfter(span, () => this.#accept(span, () => call(span)))
    return endSpanAfter(span, async () => {
      const result = await call(span)
      const lastIndex = typeof result === 'number' ? result : result.lastIndex
      if (entries > 0)
        span.setAttributes({ 'walrus.first_index': lastIndex - entries + 1, 'walrus.last_index': lastIndex })
      return result
    })
  }

  #traceSubmit(call: (span: Span) => number): number {
    const span = this.#start(1)
    let index: number
    try {
      index = this.#accept(span, () => call(span))
    } catch (error) {
      void endSpanAfter(span, () => Promise.reject(error)).catch(() => undefined)
      throw error
    }
    // The caller gets any error from its own waitForCommit(). This wait only ends the span.
    void endSpanAfter(span, () => this.#wal.waitForCommit(index, { ref: false })).catch(() => undefined)
    return index
  }

  #transaction(transaction: WalTransaction<never>): WalTransaction<never> {
    const append: WalTransaction<never>['append'] = (data, callOptions) => {
      const span = trace.getSpan(context.active())
      transaction.append(data, span === undefined ? callOptions : this.#withHeader(callOptions, span))
    }
    const commit: WalTransaction<never>['commit'] = callOptions =>
      this.#traceAppend(0, () => transaction.commit(callOptions))
    return withOverrides(transaction, { append, commit })
  }
}
