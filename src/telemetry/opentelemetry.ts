export { exportTo } from './metrics/opentelemetry.js'
export { type TraceOptions, traced } from './tracing/traced.js'
