import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import {
  AggregationTemporality,
  InMemoryMetricExporter,
  MeterProvider,
  PeriodicExportingMetricReader,
} from '@opentelemetry/sdk-metrics'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { followWal, text } from '../../src/index.js'
import { METRICS } from '../../src/telemetry/metrics/list.js'
import { exportTo } from '../../src/telemetry/opentelemetry.js'
import { openLog } from '../helpers/open-log.js'

let directory: string
beforeEach(async () => {
  directory = await mkdtemp(join(tmpdir(), 'walrus-otel-'))
})
afterEach(() => rm(directory, { recursive: true }))

function metering() {
  const exporter = new InMemoryMetricExporter(AggregationTemporality.CUMULATIVE)
  const reader = new PeriodicExportingMetricReader({ exporter, exportIntervalMillis: 3_600_000 })
  const provider = new MeterProvider({ readers: [reader] })
  const collect = async () => {
    exporter.reset()
    await provider.forceFlush()
    const metrics = exporter.getMetrics().flatMap(({ scopeMetrics }) => scopeMetrics.flatMap(scope => scope.metrics))
    return new Map(metrics.map(({ descriptor, dataPoints }) => [descriptor.name, { descriptor, dataPoints }]))
  }
  return { meter: provider.getMeter('walrus'), provider, collect }
}

describe('exportTo() of walrus-wal/opentelemetry', () => {
  it('tells a meter what a log does, until it is stopped', async () => {
    const { meter, provider, collect } = metering()
    const wal = await openLog(directory)
    const stop = exportTo(wal, meter)
    await wal.appendBatch(['one', 'two', 'three'])
    await wal.consumer('mailer').checkpoint(1)
    await new Promise(setImmediate)
    const told = await collect()
    const of = (name: string) => told.get(name)?.dataPoints.map(({ attributes, value }) => ({ attributes, value }))
    const log = wal.directory
    expect(of('walrus_committed_entries_total')).toEqual([{ attributes: { log }, value: 3 }])
    expect(of('walrus_durable_index')).toEqual([{ attributes: { log }, value: 3 }])
    expect(of('walrus_is_follower')).toEqual([{ attributes: { log }, value: 0 }])
    expect(of('walrus_consumer_lag_entries')).toEqual([{ attributes: { log, consumer: 'mailer' }, value: 2 }])
    const [entries] = of('walrus_commit_entries')!
    expect(entries!.value).toMatchObject({ count: 1, sum: 3, buckets: { counts: expect.any(Array) } })
    expect((entries!.value as { buckets: { boundaries: number[] } }).buckets.boundaries).toContain(5000)
    const live = METRICS.map(({ name }) => name as string).filter(
      name => !/^walrus_(follower_behind|replica|shipper)_/.test(name),
    )
    expect(live.filter(name => !told.has(name))).toEqual([])
    stop()
    await wal.append('four')
    expect((await collect()).get('walrus_committed_entries_total')?.dataPoints[0]?.value).toBe(3)
    await provider.shutdown()
    await wal.close()
  })

  it('tells of a follower how far it is', async () => {
    const { meter, provider, collect } = metering()
    const wal = await openLog(directory)
    await wal.append('one')
    const follower = await followWal(directory, { encoding: text() })
    exportTo(follower, meter)
    const told = await collect()
    const figure = (name: string) => told.get(name)?.dataPoints[0]?.value
    expect(figure('walrus_is_follower')).toBe(1)
    expect(figure('walrus_committed_index')).toBe(1)
    expect(figure('walrus_follower_unconfirmed_entries')).toBe(0)
    await follower.close()
    await provider.shutdown()
    await wal.close()
  })
})
