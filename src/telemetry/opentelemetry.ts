/**
 * OpenTelemetry metrics and tracing.
 * @module walrus-wal/opentelemetry
 */

export { exportTo } from './metrics/opentelemetry.js'
export { type TraceOptions, traced } from './tracing/traced.js'
