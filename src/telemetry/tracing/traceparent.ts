import { isSpanContextValid, type SpanContext } from '@opentelemetry/api'

/** The header that carries a span's identity from the entry's writer to its readers, as W3C Trace Context has it. */
const TRACEPARENT = 'traceparent'
const VERSION_0 = /^00-([\da-f]{32})-([\da-f]{16})-([\da-f]{2})$/

/** Headers with that of the span, unless the caller has one among them already. */
export function withTraceparent(
  headers: Readonly<Record<string, string>> | undefined,
  { traceId, spanId, traceFlags }: SpanContext,
): Record<string, string> {
  return { [TRACEPARENT]: `00-${traceId}-${spanId}-${traceFlags.toString(16).padStart(2, '0')}`, ...headers }
}

/** The span that an entry's headers name; undefined where they name none, or none that can be. */
export function spanContextIn(headers: Readonly<Record<string, string>> | undefined): SpanContext | undefined {
  const [, traceId = '', spanId = '', flags = ''] = VERSION_0.exec(headers?.[TRACEPARENT] ?? '') ?? []
  const found = { traceId, spanId, traceFlags: Number.parseInt(flags, 16), isRemote: true }
  return isSpanContextValid(found) ? found : undefined
}
