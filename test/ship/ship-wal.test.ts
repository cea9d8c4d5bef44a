import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { join } from 'node:path'
import promClient from 'prom-client'
import { describe, expect, it, vi } from 'vitest'
import { resize } from '../../src/core/tuning.js'
import type { Progress } from '../../src/core/types.js'
import { restoreWal } from '../../src/ship/restore.js'
import { verifyArchive } from '../../src/ship/verify-archive.js'
import { exportTo } from '../../src/telemetry/prometheus.js'
import { MemoryStore } from './memory-store.js'
import { entriesOf, expectSame, fill, scene } from './scene.js'

describe('shipWal and restoreWal', () => {
  const at = scene()

  it('bring back the log that was shipped', async () => {
    const wal = await at.wal()
    await fill(wal, 100)
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store)
    await shipper.flush()
    expect(shipper.shippedIndex).toBe(100)
    await expectSame(wal, await at.restored(store))
  })

  it('many segments, and what is appended meanwhile', async () => {
    const wal = await at.wal({ segmentMaxBytes: 64 << 10 })
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store, { objectMaxBytes: 64 << 10 })
    for (let i = 0; i < 30; i++) {
      await fill(wal, 100)
      if (i % 3 === 0) await shipper.flush()
    }
    await shipper.flush()
    expect(wal.segments().length).toBeGreaterThan(3)
    await expectSame(wal, await at.restored(store))
  })

  it.each(['binary', 'ndjson'] as const)(
    'commits and entries longer than a window, and than an object: %s',
    async format => {
      const restore = resize({ windowBytes: 4 << 10 })
      try {
        const wal = await at.wal({ format })
        const store = new MemoryStore()
        for (const [count, bytes] of [
          [3, 100],
          [100, 1000],
          [1, 9000],
          [2, 100_000],
          [40, 10],
        ] as const)
          await wal.appendBatch(Array.from({ length: count }, (_, i) => `${i}`.padEnd(bytes, 'x')))
        await (await at.ship(wal, store, { objectMaxBytes: 64 << 10 })).flush()
        await expectSame(wal, await at.restored(store))
      } finally {
        restore()
      }
    },
  )

  it.each([true, false])('make objects in the same memory where the store gives it back: %s', async releasesBuffer => {
    const wal = await at.wal()
    const store = Object.assign(new MemoryStore(), { releasesBuffer })
    for (let i = 0; i < 50; i++) await fill(wal, 200)
    await (await at.ship(wal, store, { objectMaxBytes: 64 << 10 })).flush()
    const sent = store.calls.filter(({ kind, name }) => kind === 'put' && name.startsWith('objects/'))
    expect(sent.length).toBeGreaterThan(15)
    const memories = new Set(sent.map(({ bytes }) => bytes!.buffer)).size
    if (releasesBuffer) expect(memories).toBeLessThan(6)
    else for (const { name, bytes } of sent) expect(Buffer.compare(bytes!, store.objects.get(name)!)).toBe(0)
    await expectSame(wal, await at.restored(store))
  })

  it.each(['index', 'at'] as const)('bring back the log up to a point: %s', async kind => {
    const wal = await at.wal({ segmentMaxBytes: 16 << 10 })
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store)
    for (let i = 1; i <= 200; i++) await wal.append(`entry ${i}`, { timestamp: 1000 * i })
    await shipper.flush()
    const whole = await entriesOf(wal)
    for (const last of [1, 57, 120, 199, 200]) {
      const restored = await at.restored(store, kind === 'index' ? { index: last } : { at: 1000 * last + 500 })
      expect(restored.lastIndex).toBe(last)
      expect(await entriesOf(restored)).toEqual(whole.slice(0, restored.lastIndex))
      expect(await restored.append('more')).toBe(restored.lastIndex)
    }
  })

  it('tell how far they have come, and what is verified in part is not fetched', async () => {
    const wal = await at.wal()
    const store = new MemoryStore()
    for (let i = 0; i < 20; i++) await fill(wal, 200)
    await (await at.ship(wal, store, { objectMaxBytes: 64 << 10 })).flush()
    const got = vi.spyOn(store, 'get')
    expect(await verifyArchive(store)).toMatchObject({ ok: true, lastIndex: 4000 })
    const fetched = await Promise.all(got.mock.results.map(({ value }) => value))
    const bytesOf = (all: Iterable<Uint8Array>) => [...all].reduce((sum, { length }) => sum + length, 0)
    expect(bytesOf(fetched.filter(bytes => bytes !== undefined))).toBeLessThan(bytesOf(store.objects.values()) / 3)
    const told: Progress[] = []
    const directory = join(at.directory(), 'restored')
    const { bytes } = await restoreWal(store, directory, { onProgress: progress => told.push(progress) })
    expect(told.length).toBeGreaterThan(5)
    expect(told.map(({ done }) => done)).toEqual(told.map(({ done }) => done).sort((a, b) => a - b))
    expect(told.at(-1)).toEqual({ done: bytes, total: bytes, unit: 'bytes' })
  })

  it('say on a diagnostics channel what was stored', async () => {
    const told: unknown[] = []
    const listen = (message: unknown) => told.push(message)
    subscribe('walrus:ship', listen)
    const wal = await at.wal()
    await fill(wal, 10)
    await (await at.ship(wal, new MemoryStore())).flush()
    unsubscribe('walrus:ship', listen)
    expect(told).toEqual([
      { directory: wal.directory, object: 1, bytes: expect.any(Number), firstIndex: 1, lastIndex: 10 },
    ])
  })

  it('are seen in the metrics of the log until the shipper is closed', async () => {
    const wal = await at.wal()
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store)
    const register = new promClient.Registry()
    const stop = exportTo(wal, register, promClient)
    await fill(wal, 10)
    await shipper.flush()
    const labels = `log="${wal.directory}",archive="${store.name}"`
    const told = await register.metrics()
    expect(told).toContain(`walrus_shipper_shipped_index{${labels}} 10\n`)
    expect(told).toContain(`walrus_shipper_lag_entries{${labels}} 0\n`)
    expect(told).toContain(`walrus_shipper_state{${labels},state="shipping"} 1\n`)
    await shipper.close()
    await new Promise(setImmediate)
    expect(await register.metrics()).not.toContain('walrus_shipper_shipped_index{')
    stop()
  })
})
