import { type Link, ROOT_CONTEXT, type Span, SpanKind, type Tracer, trace } from '@opentelemetry/api'
import type { Wal, WalEvents } from '../../core/types.js'
import { systemClock } from '../../util/clock.js'

interface Accepted {
  readonly lastIndex: number
  readonly span: Span
}

/** The default link limit of the OpenTelemetry SDK. */
const MAX_LINKS = 128

/** Creates a span for each group commit, as a child of its first traced append and with links to the others. */
export class CommitSpans {
  readonly #tracer: Tracer
  readonly #directory: string
  /** Uncommitted appends in index order. */
  #accepted: Accepted[] = []

  constructor(wal: Wal<unknown, never>, tracer: Tracer) {
    this.#tracer = tracer
    this.#directory = wal.directory
    wal.on('commit', commit => this.#committed(commit))
    wal.on('truncate', ({ lastIndex }) => this.#retain(accepted => accepted.lastIndex <= lastIndex))
    wal.on('fail', () => this.#retain(() => false))
  }

  /** Registers the span of an append that ends at `lastIndex`. */
  accepted(lastIndex: number, span: Span): void {
    this.#accepted.push({ lastIndex, span })
  }

  #retain(predicate: (accepted: Accepted) => boolean): void {
    this.#accepted = this.#accepted.filter(predicate)
  }

  #committed({ firstIndex, lastIndex, bytes, durationMs = 0 }: WalEvents['commit'][0]): void {
    const done = this.#accepted.findIndex(accepted => accepted.lastIndex > lastIndex)
    const spans = this.#accepted.splice(0, done < 0 ? this.#accepted.length : done).map(({ span }) => span)
    const [first, ...others] = spans
    if (first === undefined) return
    const endTime = systemClock.now()
    const links: Link[] = others.slice(0, MAX_LINKS).map(span => ({ context: span.spanContext() }))
    const attributes = {
      'walrus.log': this.#directory,
      'walrus.first_index': firstIndex,
      'walrus.last_index': lastIndex,
      'walrus.bytes': bytes,
    }
    const options = { kind: SpanKind.INTERNAL, startTime: endTime - durationMs, attributes, links }
    this.#tracer.startSpan('walrus commit', options, trace.setSpan(ROOT_CONTEXT, first)).end(endTime)
  }
}
