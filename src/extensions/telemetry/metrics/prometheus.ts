import { EXPORTER, localLogRule } from '../../../common/internals.js'
import type { WalBase } from '../../../common/types/log.js'
import { checkArgument, invalidOption } from '../../../common/validate.js'
import { recordEvents } from './events.js'
import { readGauges } from './gauges.js'
import { METRICS, type MetricDefinition, type MetricName } from './list.js'

type Labels = Record<string, string>

interface MetricOptions {
  name: string
  help: string
  labelNames: string[]
  registers: never[]
}

interface Histogram {
  remove(labels: Labels): void
  observe(labels: Labels, value: number): void
}
interface Counter {
  remove(labels: Labels): void
  inc(labels: Labels, value?: number): void
  reset(): void
}
interface Gauge {
  set(labels: Labels, value: number): void
  reset(): void
}

/** The subset of the prom-client module that the exporter uses. */
export interface PrometheusClient {
  Histogram: new (options: MetricOptions & { buckets: number[] }) => Histogram
  Counter: new (options: MetricOptions & { collect?: () => void }) => Counter
  Gauge: new (options: MetricOptions & { collect?: () => void }) => Gauge
}

/** A prom-client `Registry`. */
export interface PrometheusRegistry {
  registerMetric(metric: never): void
  getSingleMetric?(name: string): unknown
}

/** The metrics of one registry and the logs exported to it. */
interface Exporter {
  readonly metrics: ReadonlyMap<MetricName, Histogram | Counter | Gauge>
  readonly logs: Set<WalBase<unknown>>
}

/**
 * Exports the log's metrics to a prom-client registry. Logs can share a registry: the `log` label is the directory.
 * Gauges are read at scrape time. A closed log keeps reporting its status until the export is stopped.
 *
 * @returns A function that stops the export and removes the log's series.
 * @throws `WAL_INVALID_OPTION` if the registry has the metrics of an incompatible version of this package.
 *
 * @example const stop = exportToPrometheus(wal, promClient.register, promClient)
 */
export function exportToPrometheus(
  wal: WalBase<unknown>,
  registry: PrometheusRegistry,
  client: PrometheusClient,
): () => void {
  checkArgument('exportToPrometheus()', 'wal', wal, localLogRule)
  const exporter = getExporter(registry, client)
  const log = wal.directory
  const { metrics } = exporter
  const stop = recordEvents(wal, {
    observe: (name, value) => (metrics.get(name) as Histogram).observe({ log }, value),
    count: (name, by) => (metrics.get(name) as Counter).inc({ log }, by),
  })
  exporter.logs.add(wal)
  return () => {
    stop()
    exporter.logs.delete(wal)
    // After a reopen, the new instance continues the same series.
    if ([...exporter.logs].some(other => other.directory === log)) return
    for (const { name, isSampled } of METRICS)
      if (!isSampled) (metrics.get(name) as Histogram | Counter).remove({ log })
  }
}

function getExporter(register: PrometheusRegistry & { [EXPORTER]?: Exporter }, client: PrometheusClient): Exporter {
  const known = register[EXPORTER]
  const { name } = METRICS[0]!
  const own = known?.metrics.get(name)
  // registry.clear() removes the metrics but not the cached exporter.
  const registered = register.getSingleMetric === undefined ? own : register.getSingleMetric(name)
  if (known !== undefined && registered === own) return known
  if (registered !== undefined)
    throw invalidOption(
      `exportToPrometheus() needs a registry without ${name}, which another version of walrus-wal has probably registered. Install only one version, or give each its own registry and endpoint`,
    )

  const exporter = newExporter(register, client)
  Object.defineProperty(register, EXPORTER, { value: exporter, configurable: true })
  return exporter
}

function newExporter(register: PrometheusRegistry, client: PrometheusClient): Exporter {
  const metrics = new Map<MetricName, Histogram | Counter | Gauge>()
  const exporter = { metrics, logs: new Set<WalBase<unknown>>() }
  for (const definition of METRICS) {
    const metric = newMetric(definition, client, () => collect(definition.name, exporter))
    register.registerMetric(metric as never)
    metrics.set(definition.name, metric)
  }
  return exporter
}

function newMetric(
  { name, kind, help, isSampled, labels = [], buckets = [] }: MetricDefinition,
  { Histogram, Counter, Gauge }: PrometheusClient,
  collectNow: () => void,
): Histogram | Counter | Gauge {
  const options = { name, help, labelNames: ['log', ...labels], registers: [] }
  if (kind === 'histogram') return new Histogram({ ...options, buckets: [...buckets] })
  if (!isSampled) return new Counter(options)
  const sampled = { ...options, collect: collectNow }
  return kind === 'counter' ? new Counter(sampled) : new Gauge(sampled)
}

/** Resets the metric first, so that the series of deleted consumers disappear. */
function collect(name: MetricName, { metrics, logs }: Exporter): void {
  const metric = metrics.get(name) as Gauge | Counter
  metric.reset()
  for (const wal of logs) {
    for (const sample of readGauges(wal)) {
      if (sample.name !== name) continue
      const labels = { log: wal.directory, ...sample.labels }
      if ('set' in metric) metric.set(labels, sample.value)
      else metric.inc(labels, sample.value)
    }
  }
}
