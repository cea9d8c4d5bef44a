import { context, type Link, type Span, SpanKind, SpanStatusCode, type Tracer, trace } from '@opentelemetry/api'
import { describeError } from '../../core/errors.js'
import type { ConsumerChunk, RunOptions, WalConsumer } from '../../core/types.js'
import { withOverrides } from '../../util/overrides.js'
import { parseTraceparent } from './traceparent.js'

type Handler = Parameters<WalConsumer<unknown>['run']>[0]

const MAX_LINKS = 128

/** Wraps a consumer so that `run()` calls its handler inside a span. */
export function tracedConsumer(
  consumer: WalConsumer<unknown>,
  { tracer, directory }: { tracer: Tracer; directory: string },
): WalConsumer<unknown> {
  const run = (handler: Handler, options?: RunOptions<unknown>) => {
    const inSpan: Handler = (chunk, runContext) => {
      const span = startSpan(tracer, chunk, { 'walrus.log': directory, 'walrus.consumer': consumer.name })
      return context.with(trace.setSpan(context.active(), span), () =>
        endSpanAfter(span, async () => handler(chunk, runContext)),
      )
    }
    return consumer.run(inSpan, options)
  }
  return withOverrides(consumer, { run: run as WalConsumer<unknown>['run'] })
}

/** For a single entry, the span is a child of the append's span. For several entries, it links to their spans. */
function startSpan(tracer: Tracer, chunk: ConsumerChunk<unknown>, baseAttributes: Record<string, string>): Span {
  const origins = chunk.map(({ headers }) => parseTraceparent(headers)).filter(found => found !== undefined)
  const { firstIndex, lastIndex, length } = chunk
  const attributes = {
    ...baseAttributes,
    'walrus.first_index': firstIndex,
    'walrus.last_index': lastIndex,
    'walrus.entries': length,
  }
  const [only] = origins
  if (length === 1 && only !== undefined) {
    const parent = trace.setSpanContext(context.active(), only)
    return tracer.startSpan('walrus process', { kind: SpanKind.CONSUMER, attributes }, parent)
  }
  const links: Link[] = origins.slice(0, MAX_LINKS).map(origin => ({ context: origin }))
  return tracer.startSpan('walrus process', { kind: SpanKind.CONSUMER, attributes, links })
}

/** Ends the span when `call` settles and records any error. */
export async function endSpanAfter<R>(span: Span, call: () => Promise<R>): Promise<R> {
  try {
    return await call()
  } catch (error) {
    span.recordException(error as Error)
    span.setStatus({ code: SpanStatusCode.ERROR, message: describeError(error) })
    throw error
  } finally {
    span.end()
  }
}
