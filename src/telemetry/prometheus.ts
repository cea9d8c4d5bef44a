export { exportTo, type PrometheusClient, type PrometheusRegistry } from './metrics/prometheus.js'
