import type { WalReader } from '../../core/types.js'
import { feed } from './feed.js'
import { figuresOf } from './figures.js'
import { METRICS, type MetricDefinition, type MetricName } from './list.js'

type Labels = Record<string, string>

interface MetricOptions {
  name: string
  help: string
  labelNames: string[]
  registers: never[]
}

interface Histogram {
  observe(labels: Labels, value: number): void
}
interface Counter {
  inc(labels: Labels, value?: number): void
}
interface Gauge {
  set(labels: Labels, value: number): void
  reset(): void
}

/** The part of the module prom-client that is used. */
export interface PrometheusClient {
  Histogram: new (options: MetricOptions & { buckets: number[] }) => Histogram
  Counter: new (options: MetricOptions) => Counter
  Gauge: new (options: MetricOptions & { collect?: () => void }) => Gauge
}

/** A `Registry` of prom-client. */
export interface PrometheusRegistry {
  registerMetric(metric: never): void
  getSingleMetric?(name: string): unknown
}

/** The metrics of one registry, and the logs that they tell of. */
interface Exporter {
  readonly metrics: ReadonlyMap<MetricName, Histogram | Counter | Gauge>
  readonly logs: Set<WalReader<unknown>>
}

/** The same in every copy of this module: a registry takes each name once. */
const EXPORTER: unique symbol = /* @__PURE__ */ Symbol.for('walrus-wal.exporter')

/**
 * Tells a registry of prom-client what a log does, from now on until the function it returns is called; a log that is closed stays
 * there with its status until then. Several logs may share a registry: each series has the label `log`, the log's directory. Gauges
 * are read when the registry is scraped. Asks for nothing but the registry and the module: `exportTo(wal, registry, promClient)`.
 */
export function exportTo(wal: WalReader<unknown>, registry: PrometheusRegistry, client: PrometheusClient): () => void {
  const exporter = exporterOf(registry, client)
  exporter.logs.add(wal)
  const log = wal.directory
  const { metrics } = exporter
  const stop = feed(wal, {
    // An older copy of the package may not have them all.
    observe: (name, value) => (metrics.get(name) as Histogram | undefined)?.observe({ log }, value),
    count: (name, by) => (metrics.get(name) as Counter | undefined)?.inc({ log }, by),
  })
  return () => {
    stop()
    exporter.logs.delete(wal)
  }
}

function exporterOf(register: PrometheusRegistry & { [EXPORTER]?: Exporter }, client: PrometheusClient): Exporter {
  const known = register[EXPORTER]
  // `clear()` of a registry takes the metrics away.
  const isCleared = register.getSingleMetric !== undefined && register.getSingleMetric(METRICS[0]!.name) === undefined
  if (known !== undefined && !isCleared) return known
  const exporter = newExporter(register, client)
  Object.defineProperty(register, EXPORTER, { value: exporter, configurable: true })
  return exporter
}

function newExporter(register: PrometheusRegistry, client: PrometheusClient): Exporter {
  const metrics = new Map<MetricName, Histogram | Counter | Gauge>()
  const exporter = { metrics, logs: new Set<WalReader<unknown>>() }
  for (const definition of METRICS) {
    const metric = newMetric(definition, client, () => collect(definition.name, exporter))
    register.registerMetric(metric as never)
    metrics.set(definition.name, metric)
  }
  return exporter
}

function newMetric(
  { name, kind, help, labels = [], buckets = [] }: MetricDefinition,
  { Histogram, Counter, Gauge }: PrometheusClient,
  collectNow: () => void,
): Histogram | Counter | Gauge {
  const options = { name, help, labelNames: ['log', ...labels], registers: [] }
  if (kind === 'histogram') return new Histogram({ ...options, buckets: [...buckets] })
  return kind === 'counter' ? new Counter(options) : new Gauge({ ...options, collect: collectNow })
}

/** What is gone, a consumer for instance, is shown no longer. */
function collect(name: MetricName, { metrics, logs }: Exporter): void {
  const gauge = metrics.get(name) as Gauge
  gauge.reset()
  for (const wal of logs)
    for (const figure of figuresOf(wal))
      if (figure.name === name) gauge.set({ log: wal.directory, ...figure.labels }, figure.value)
}
