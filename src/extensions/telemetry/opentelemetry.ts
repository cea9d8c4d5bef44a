/**
 * OpenTelemetry metrics.
 * @module walrus-wal/opentelemetry
 */

export { exportTo } from './metrics/opentelemetry.js'
