/**
 * Prometheus metrics.
 * @module walrus-wal/prometheus
 */

export { exportToPrometheus, type PrometheusClient, type PrometheusRegistry } from './metrics/prometheus.js'
