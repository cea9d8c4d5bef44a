import { isSpanContextValid, type SpanContext } from '@opentelemetry/api'

/** Header name and format from W3C Trace Context. */
const TRACEPARENT = 'traceparent'
const VERSION_0 = /^00-([\da-f]{32})-([\da-f]{16})-([\da-f]{2})$/

/** Adds a traceparent header unless one is present. */
export function withTraceparent(
  headers: Readonly<Record<string, string>> | undefined,
  { traceId, spanId, traceFlags }: SpanContext,
): Record<string, string> {
  return { [TRACEPARENT]: `00-${traceId}-${spanId}-${traceFlags.toString(16).padStart(2, '0')}`, ...headers }
}

/** Parses the traceparent header. Returns undefined if it is missing or invalid. */
export function parseTraceparent(headers: Readonly<Record<string, string>> | undefined): SpanContext | undefined {
  const [, traceId = '', spanId = '', flags = ''] = VERSION_0.exec(headers?.[TRACEPARENT] ?? '') ?? []
  const found = { traceId, spanId, traceFlags: Number.parseInt(flags, 16), isRemote: true }
  return isSpanContextValid(found) ? found : undefined
}
