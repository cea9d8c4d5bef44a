/**
 * Prometheus metrics.
 * @module walrus-wal/prometheus
 */

export { exportTo, type PrometheusClient, type PrometheusRegistry } from './metrics/prometheus.js'
