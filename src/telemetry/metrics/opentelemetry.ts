import type { BatchObservableCallback, Counter, Histogram, Meter, ObservableGauge } from '@opentelemetry/api'
import type { WalReader } from '../../core/types.js'
import { recordEvents } from './events.js'
import { readGauges } from './gauges.js'
import { METRICS, type MetricName } from './list.js'

/**
 * Records the log's metrics on an OpenTelemetry meter, with the same names and buckets as `walrus-wal/prometheus`. Logs
 * can share a meter: the `log` attribute is the directory. Gauges are read at collection time.
 *
 * @returns A function that stops recording. The OpenTelemetry API cannot delete series, so a reader with cumulative
 * temporality keeps the last counter and histogram values.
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
    for (const { name, value, labels } of readGauges(wal)) result.observe(gauges.get(name)!, value, { log, ...labels })
  }
  const all = [...gauges.values()]
  meter.addBatchObservableCallback(collect, all)
  const stop = recordEvents(wal, {
    observe: (name, value) => histograms.get(name)!.record(value, { log }),
    count: (name, by) => counters.get(name)!.add(by, { log }),
  })
  return () => {
    stop()
    meter.removeBatchObservableCallback(collect, all)
  }
}
