// Causes each monitored condition, and checks that metrics and health() report it and then recover.
import { once } from 'node:events'
import { rmSync } from 'node:fs'
import promClient from 'prom-client'
import { expect, it, onTestFinished, vi } from 'vitest'
import { directoryStore, shipWal } from '../../../src/extensions/ship/index.js'
import { exportToPrometheus } from '../../../src/extensions/telemetry/prometheus.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, health, type WalFollower } from '../../../src/index.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, directory, type LogOptions, openLog } from '../../helpers/open-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

const track = closeAfterEach(() => {})
const isSegmentWrite = ({ kind, path }: { kind: string; path: string }) => kind === 'write' && path.endsWith('.wal')
const positive = expect.toSatisfy((value: number) => value > 0)

/** Exports a log. `reports()` waits for health fields and series, which are named like `status_paused`. */
function monitor(wal: WalFollower<unknown>, registry = new promClient.Registry()) {
  const stop = exportToPrometheus(wal, registry, promClient)
  onTestFinished(stop)
  const scrape = async () => {
    const values: Record<string, unknown> = { ...health(wal) }
    for (const [, name, labels, value] of (await registry.metrics()).matchAll(/^walrus_(\w+)\{(.*)\} (.*)$/gm)) {
      const state = /(?:status|state)="(\w+)"/.exec(labels!)?.[1]
      values[state === undefined ? name! : `${name}_${state}`] = Number(value)
    }
    return values
  }
  const reports = (expected: object) => vi.waitFor(async () => expect(await scrape()).toMatchObject(expected), 20_000)
  return { registry, stop, scrape, reports }
}

async function monitoredLog(options: LogOptions = {}) {
  const fs = new SimulatedFileSystem()
  const wal = track(await openLog(fs, options))
  return { fs, wal, ...monitor(wal) }
}

it('tracks appends, syncs, rotation, truncation and cursors', async () => {
  const { wal, reports, scrape } = await monitoredLog({ sync: 'never' })
  const emptyBytes = (await scrape())['used_bytes'] as number
  await wal.appendBatch(['a', 'b'])
  const bytes = wal.segments()[0]!.bytes - emptyBytes
  await reports({ committed_entries_total: 2, commit_entries_sum: 2, committed_index: 2, durable_index: 0 })
  await reports({ committed_bytes_total: bytes, commit_bytes_sum: bytes, used_bytes: emptyBytes + bytes })
  await wal.rotate()
  await reports({ durable_index: 2, segments: 2, rotations_total: 1, first_index: 1, segments_removed_total: 0 })
  for await (const _ of wal.tail()) {
    await reports({ cursors: 1 })
    break
  }
  await wal.truncateBefore(3)
  await reports({ cursors: 0, segments: 1, first_index: 3, segments_removed_total: 1, used_bytes: emptyBytes })
})

it('measures sync latency and warns of slow syncs with and without O_DSYNC', async () => {
  for (const dsync of [true, false]) {
    const clock = new ManualClock()
    const logger = { debug() {}, info() {}, warn: vi.fn(), error() {} }
    const { fs, wal, reports } = await monitoredLog({ dsync, clock, logger, slowSyncMs: 1000 })
    await wal.append('fast')
    fs.onOperation = ({ kind, path }) => {
      if (!path.endsWith('.wal') || kind !== (dsync ? 'write' : 'sync')) return
      fs.onOperation = undefined
      clock.block(2000)
    }
    await wal.append('slow')
    await wal.append('fast')
    await reports({ sync_duration_seconds_count: 3, sync_duration_seconds_sum: 2, commit_duration_seconds_sum: 2 })
    expect(logger.warn.mock.calls).toMatchObject([[{ durationMs: 2000 }, expect.any(String)]])
  }
})

it('reports a full disk until space is available', async () => {
  const { fs, wal, reports } = await monitoredLog()
  fs.failNth(1, { error: 'ENOSPC', sticky: true, filter: isSegmentWrite })
  wal.submit('pending')
  await reports({ ok: false, status_paused: 1, status_open: 0, disk_full_errors_total: positive })
  await reports({ pending_entries: 1, pending_bytes: positive, last_index: 1, committed_index: 0 })
  fs.clearFaults()
  await wal.resume()
  await reports({ ok: true, reasons: [], status_paused: 0, status_open: 1, pending_entries: 0, pending_bytes: 0 })
})

it('reports a failed or closed log until it is reopened', async () => {
  const { fs, wal, reports, registry, stop } = await monitoredLog()
  fs.failNth(1, { filter: isSegmentWrite })
  await expect(wal.append('rejected')).rejects.toThrow()
  await reports({ ok: false, status_failed: 1, failures_total: 1 })
  await wal.close()
  await reports({ ok: false, status_closed: 1 })
  const reopened = await openLog(fs)
  const next = monitor(reopened, registry)
  stop()
  await next.reports({ ok: true, status_failed: 0, status_closed: 0, failures_total: 1 })
  const closing = reopened.close()
  expect(health(reopened)).toMatchObject({ ok: false, status: 'closing' })
  await closing
})

it('reports a stopped or retrying consumer until it makes progress', async () => {
  const { wal, reports } = await monitoredLog()
  await wal.append('a')
  const handler = vi.fn().mockRejectedValue(new Error('unavailable'))
  await expect(wal.consumer('mailer').run(handler)).rejects.toThrow()
  await reports({ ok: false, reasons: [expect.stringContaining('unavailable')], consumer_state_stopped: 1 })
  await reports({ consumer_lag_entries: 1, consumer_held_bytes: positive })
  const consumer = wal.consumer('mailer')
  const running = consumer.run(handler, { retry: { attempts: 1000 } })
  await reports({ consumer_state_stopped: 0, consumer_state_retrying: 1 })
  handler.mockResolvedValue(undefined)
  await reports({ ok: true, consumer_state_running: 1, consumer_lag_entries: 0, consumer_held_bytes: 0 })
  await Promise.all([consumer.close(), running])
  await reports({ consumer_state_idle: 1, consumer_state_retrying: 0 })
})

it('reports a stalled consumer until its handler returns', async () => {
  const { wal, reports } = await monitoredLog()
  await wal.append('a')
  const rotated = once(wal, 'rotate')
  const consumer = wal.consumer('mailer', { stallTimeoutMs: 20 })
  const running = consumer.run(async () => void (await rotated))
  await reports({ ok: false, consumer_stalled_seconds: positive })
  await wal.rotate()
  await reports({ ok: true, consumer_stalled_seconds: 0 })
  await Promise.all([consumer.close(), running])
})

it('reports unconfirmed entries on a follower until the writer restarts', async () => {
  const fs = new SimulatedFileSystem({ supportsDirect: false })
  const wal = await openLog(fs)
  const watermark = fs.contents(`${directory}/watermark`)
  await wal.append('a')
  const fileSystem = fs.kill()
  fileSystem.place(`${directory}/watermark`, watermark)
  const { reports, scrape } = monitor(track(await followWal(directory, { fileSystem })))
  await reports({ is_follower: 1, follower_unconfirmed_entries: 1 })
  await track(await openLog(fileSystem)).append('b')
  await reports({ follower_unconfirmed_entries: 0, committed_index: 2 })
  expect(await scrape()).not.toHaveProperty('sync_duration_seconds_count')
})

it('reports archive lag and a failed shipper until shipping resumes', async () => {
  const path = tempDirectory('archive')
  onTestFinished(() => rmSync(path, { recursive: true }))
  const { wal, reports } = await monitoredLog({ retention: { maxSegments: 1 } })
  const store = directoryStore(path)
  const put = vi.spyOn(store, 'putIfAbsent')
  const shipper = await shipWal(wal, store, { intervalMs: 10, retentionGraceMs: 0 })
  put.mockRejectedValue(new Error('unavailable'))
  await wal.append('a')
  await wal.rotate()
  await reports({
    shipper_state_waiting: 1,
    shipper_lag_entries: 1,
    shipper_lag_seconds: positive,
    shipper_held_bytes: positive,
    shipper_oldest_copy_age_seconds: positive,
  })
  put.mockReset()
  await reports({
    shipper_state_shipping: 1,
    shipper_shipped_index: 1,
    shipper_lag_entries: 0,
    shipper_lag_seconds: 0,
    shipper_held_bytes: 0,
  })
  const successor = await shipWal(wal, directoryStore(path), { takeOver: true })
  await successor.close()
  await wal.append('b')
  await reports({ ok: false, shipper_state_failed: 1 })
  await shipper.close().catch(() => {})
  await wal.append('c')
  track(await shipWal(wal, store, { intervalMs: 10 }))
  await reports({ ok: true, shipper_state_failed: 0, shipper_shipped_index: 3 })
})
