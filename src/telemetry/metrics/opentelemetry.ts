import type { BatchObservableCallback, Counter, Histogram, Meter, ObservableGauge } from '@opentelemetry/api'
import type { WalReader } from '../../core/types.js'
import { feed } from './feed.js'
import { figuresOf } from './figures.js'
import { METRICS, type MetricName } from './list.js'

/**
 * Tells a meter of OpenTelemetry what a log does, from now on until the function it returns is called: the metrics of
 * `walrus-wal/prometheus`, under the same names and with the same bounds, each with the attribute `log`, the log's directory. Gauges are
 * read when the meter's reader collects. Several logs may share a meter.
 */
export function exportTo(wal: WalReader<unknown>, meter: Meter): () => void {
  const log = wal.directory
  const histograms = new Map<MetricName, Histogram>()
  const counters = new Map<MetricName, Counter>()
  const gauges = new Map<MetricName, ObservableGauge>()
  for (const { name, kind, help: description, buckets = [] } of METRICS) {
    const advice = { explicitBucketBoundaries: [...buckets] }
    if (kind === 'histogram') histograms.set(name, meter.createHistogram(name, { description, advice }))
    else if (kind === 'counter') counters.set(name, meter.createCounter(name, { description }))
    else gauges.set(name, meter.createObservableGauge(name, { description }))
  }
  const collect: BatchObservableCallback = result => {
    for (const { name, value, labels } of figuresOf(wal)) result.observe(gauges.get(name)!, value, { log, ...labels })
  }
  const all = [...gauges.values()]
  meter.addBatchObservableCallback(collect, all)
  const stop = feed(wal, {
    observe: (name, value) => histograms.get(name)!.record(value, { log }),
    count: (name, by) => counters.get(name)!.add(by, { log }),
  })
  return () => {
    stop()
    meter.removeBatchObservableCallback(collect, all)
  }
}
