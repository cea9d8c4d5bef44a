import { rm } from 'node:fs/promises'
import {
  AggregationTemporality,
  InMemoryMetricExporter,
  MeterProvider,
  PeriodicExportingMetricReader,
} from '@opentelemetry/sdk-metrics'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { METRICS } from '../../../src/extensions/telemetry/metrics/list.js'
import { exportToOpenTelemetry } from '../../../src/extensions/telemetry/opentelemetry.js'
import { followWal, text } from '../../../src/index.js'
import { openLog } from '../../helpers/open-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

let directory: string
beforeEach(() => {
  directory = tempDirectory('otel')
})
afterEach(() => rm(directory, { recursive: true }))

function createMeter() {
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

describe('exportToOpenTelemetry() of walrus-wal/opentelemetry', () => {
  it('records metrics until it is stopped', async () => {
    const { meter, provider, collect } = createMeter()
    const wal = await openLog(directory)
    const stop = exportToOpenTelemetry(wal, meter)
    await wal.appendBatch(['one', 'two', 'three'])
    const mailer = wal.consumer('mailer')
    await mailer.checkpoint(1)
    await mailer.close()
    await wal.compact()
    await new Promise(setImmediate)
    const collected = await collect()
    const of = (name: string) => collected.get(name)?.dataPoints.map(({ attributes, value }) => ({ attributes, value }))
    const log = wal.directory
    expect(of('walrus_committed_entries_total')).toEqual([{ attributes: { log }, value: 3 }])
    expect(of('walrus_durable_index')).toEqual([{ attributes: { log }, value: 3 }])
    expect(of('walrus_is_follower')).toEqual([{ attributes: { log }, value: 0 }])
    expect(of('walrus_consumer_lag_entries')).toEqual([{ attributes: { log, consumer: 'mailer' }, value: 2 }])
    const [entries] = of('walrus_commit_entries')!
    expect(entries!.value).toMatchObject({ count: 1, sum: 3, buckets: { counts: expect.any(Array) } })
    expect((entries!.value as { buckets: { boundaries: number[] } }).buckets.boundaries).toContain(5000)
    const live = METRICS.map(({ name }) => name as string).filter(name => !/^walrus_(follower|shipper)_/.test(name))
    expect(live.filter(name => !collected.has(name))).toEqual([])
    const values = async (name: string) => (await collect()).get(name)?.dataPoints.map(({ value }) => value)
    expect(await values('walrus_consumer_lag_entries')).toEqual([2])
    await wal.deleteConsumer('mailer')
    expect(await values('walrus_consumer_lag_entries')).toEqual([0])
    stop()
    await wal.append('four')
    expect(await values('walrus_status')).toEqual([0, 0, 0, 0, 0])
    expect((await collect()).get('walrus_committed_entries_total')?.dataPoints[0]?.value).toBe(3)
    await provider.shutdown()
    await wal.close()
  })

  it('resolves the alert on retrying keys when their consumer is deleted', async () => {
    const { meter, provider, collect } = createMeter()
    await using wal = await openLog(directory)
    exportToOpenTelemetry(wal, meter)
    await wal.append('one', { key: 'customer-1' })
    const consumer = wal.consumer('mailer')
    const running = consumer.run(() => Promise.reject(new Error('down')), { concurrency: 2, onError: 'retry' })
    const retrying = async () => (await collect()).get('walrus_consumer_retrying_keys')?.dataPoints[0]?.value
    await expect.poll(retrying, { timeout: 20_000 }).toBe(1)

    await Promise.all([consumer.close(), running])
    await wal.deleteConsumer('mailer')
    expect(await retrying()).toBe(0)
    await provider.shutdown()
  })

  it('does not make a collection skip the export that follows a stopped one', async () => {
    const { meter, provider, collect } = createMeter()
    await using wal = await openLog(directory)
    const stop = exportToOpenTelemetry(wal, meter)
    await collect()
    stop()
    exportToOpenTelemetry(wal, meter)
    const points = (await collect()).get('walrus_status')!.dataPoints
    expect(points.find(({ attributes }) => attributes['status'] === 'open')?.value).toBe(1)
    await provider.shutdown()
  })

  it('reports the position of a follower', async () => {
    const { meter, provider, collect } = createMeter()
    const wal = await openLog(directory)
    await wal.append('one')
    const follower = await followWal(directory, { encoding: text() })
    exportToOpenTelemetry(follower, meter)
    const collected = await collect()
    const gauge = (name: string) => collected.get(name)?.dataPoints[0]?.value
    expect(gauge('walrus_is_follower')).toBe(1)
    expect(gauge('walrus_committed_index')).toBe(1)
    expect(gauge('walrus_follower_unconfirmed_entries')).toBe(0)
    await follower.close()
    await provider.shutdown()
    await wal.close()
  })
})
