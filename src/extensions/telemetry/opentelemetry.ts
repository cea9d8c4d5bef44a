/**
 * OpenTelemetry metrics.
 * @module walrus-wal/opentelemetry
 */

export { exportToOpenTelemetry } from './metrics/opentelemetry.js'
