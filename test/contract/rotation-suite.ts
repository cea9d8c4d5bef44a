import { Subject } from 'rxjs'
import { describe, expect, test } from 'vitest'
import { bytes } from '../../src/codec/encodings/encoding.js'
import type { Wal } from '../../src/common/types/log.js'
import type { Trigger } from '../../src/common/types/opening.js'
import {
  appendEach,
  collectData,
  collectIndexes,
  fill,
  range,
  type SimulatedFixtureFactory,
} from '../helpers/log-fixture.js'
import { turns, until, walError } from '../helpers/waiting.js'

const entriesPerSegment = (wal: Wal<unknown, never>) => wal.segments().map(segment => segment.entries)

export function rotationSuite(createFixture: SimulatedFixtureFactory): void {
  describe('rotation', () => {
    test('by maxEntries is exact, but never splits a batch', async () => {
      const wal = await createFixture().open({ rotation: { maxEntries: 10 } })
      await Promise.all(range(1, 25).map(n => wal.append(`${n}`)))
      expect(entriesPerSegment(wal)).toEqual([10, 10, 5])
      await wal.appendBatch(range(1, 8).map(String))
      expect(entriesPerSegment(wal)).toEqual([10, 10, 5, 8])
      await wal.appendBatch(range(1, 30).map(String))
      await wal.append('alone')
      expect(entriesPerSegment(wal)).toEqual([10, 10, 5, 8, 30, 1])
      expect(await collectIndexes(wal.replay())).toEqual(range(1, 64))
    })

    test('by segmentMaxBytes gives an oversized entry its own segment', async () => {
      const wal = await createFixture().openAs(bytes(), { segmentMaxBytes: 10_000 })
      await Promise.all(range(1, 50).map(() => wal.append(Buffer.alloc(900))))
      await wal.append(Buffer.alloc(50_000))
      await wal.append(Buffer.alloc(10))
      const segments = wal.segments()
      expect(segments.at(-1)).toMatchObject({ entries: 1, sealed: false })
      expect(segments.at(-2)).toMatchObject({ entries: 1, sealed: true })
      for (const { bytes: used, entries } of segments.slice(0, -3)) {
        expect(used).toBeLessThanOrEqual(10_000 + 4096)
        expect(entries).toBeGreaterThanOrEqual(7)
      }
    })

    test('by maxAgeMs counts from segment creation and skips empty segments', async () => {
      const fixture = createFixture()
      const wal = await fixture.open({ rotation: { maxAgeMs: 1000 } })
      fixture.clock.advance(5000)
      await turns()
      expect(entriesPerSegment(wal)).toEqual([0])
      await wal.append('a')
      fixture.clock.advance(1000)
      await until(() => wal.segments().length === 2)
      await wal.append('b')
      fixture.clock.advance(999)
      await turns()
      expect(entriesPerSegment(wal)).toEqual([1, 1])
      fixture.clock.advance(1)
      await until(() => wal.segments().length === 3)
      expect(entriesPerSegment(wal)).toEqual([1, 1, 0])
      fixture.clock.advance(100_000)
      await turns()
      expect(entriesPerSegment(wal)).toEqual([1, 1, 0])
    })

    test('by maxAgeMs keeps the segment age across reopening', async () => {
      const fixture = createFixture()
      const before = await fixture.open({ rotation: { maxAgeMs: 1000 } })
      await before.append('a')
      fixture.clock.advance(600)
      await before.close()
      const wal = await fixture.open({ rotation: { maxAgeMs: 1000 } })
      fixture.clock.advance(399)
      await turns()
      expect(entriesPerSegment(wal)).toEqual([1])
      fixture.clock.advance(1)
      await until(() => wal.segments().length === 2)
    })

    test('by an Observable trigger unsubscribes on close()', async () => {
      const fixture = createFixture()
      const trigger = new Subject<void>()
      const wal = await fixture.open({ rotation: { trigger } })
      await fill(wal, 3)
      trigger.next()
      await until(() => wal.segments().length === 2)
      trigger.next()
      await turns()
      expect(entriesPerSegment(wal)).toEqual([3, 0])
      await wal.close()
      expect(trigger.observed).toBe(false)
      trigger.next()
    })

    test('by an AsyncIterable trigger ends the iterator on close()', async () => {
      let emit: () => void = () => undefined
      let left = false
      async function* trigger() {
        try {
          for (;;) {
            await new Promise<void>(resolve => (emit = resolve))
            yield 'now'
          }
        } finally {
          left = true
        }
      }
      const wal = await createFixture().open({ rotation: { trigger: trigger() } })
      await fill(wal, 3)
      emit()
      await until(() => wal.segments().length === 2)
      await turns()
      await wal.close()
      emit()
      await until(() => left)
    })

    test('tolerates a trigger that fails', async () => {
      const failing: Trigger = {
        subscribe(observer) {
          observer.next(1)
          observer.error(new Error('trigger'))
          return { unsubscribe: () => undefined }
        },
      }
      async function* broken() {
        yield 1
        throw new Error('trigger')
      }
      for (const trigger of [failing, broken()]) {
        const wal = await createFixture().open({ rotation: { trigger } })
        await fill(wal, 3)
        await turns()
        expect(await wal.append('on')).toBe(4)
        await wal.close()
      }
    })

    test('rotate() resolves with the sealed segment, or undefined if it was empty', async () => {
      const wal = await createFixture().open()
      expect(await wal.rotate()).toBe(undefined)
      await fill(wal, 4)
      expect(await wal.rotate()).toMatchObject({ id: 1, firstIndex: 1, lastIndex: 4, entries: 4, sealed: true })
      expect(await wal.rotate()).toBe(undefined)
      expect(entriesPerSegment(wal)).toEqual([4, 0])
    })

    test('rotate() is ordered with concurrent appends', async () => {
      const wal = await createFixture().open()
      const calls = [wal.append('a'), wal.append('b')]
      const rotated = wal.rotate()
      calls.push(wal.append('c'))
      await Promise.all(calls)
      expect(await rotated).toMatchObject({ firstIndex: 1, lastIndex: 2 })
      expect(entriesPerSegment(wal)).toEqual([2, 1])
    })

    test('concurrent rotate() calls lose no entries', async () => {
      const wal = await createFixture().open()
      const all: Promise<unknown>[] = []
      for (let n = 0; n < 10; n++) all.push(wal.append(`${n}`), wal.rotate(), wal.rotate())
      await Promise.all(all)
      expect(entriesPerSegment(wal).reduce((sum, entries) => sum + entries, 0)).toBe(10)
      expect(await collectData(wal.replay())).toEqual(range(0, 9).map(String))
    })

    test('continues in the old segment on ENOSPC and retries later', async () => {
      const fixture = createFixture()
      const wal = await fixture.open({ rotation: { maxEntries: 5 } })
      await fill(wal, 5)
      // stat cannot fail with ENOSPC.
      const takesSpace = ({ kind, path }: { kind: string; path: string }) => kind !== 'stat' && path.endsWith('.tmp')
      const fault = fixture.fs.failNth(1, { error: 'ENOSPC', sticky: true, filter: takesSpace })
      await fill(wal, 3)
      expect([wal.status, ...entriesPerSegment(wal)]).toEqual(['open', 8])
      expect(fault.fired).toBeGreaterThan(0)
      fixture.fs.clearFaults()
      await appendEach(wal, 'a', 'b')
      expect(wal.segments().length).toBe(2)
      expect(await collectIndexes(wal.replay())).toEqual(range(1, 10))
    })

    test('fails the log without data loss if a link or fsync fails', async () => {
      for (const kind of ['link', 'syncDirectory', 'sync'] as const) {
        const fixture = createFixture()
        const wal = await fixture.open({ dsync: false })
        await fill(wal, 5)
        fixture.fs.failNth(1, { error: 'EIO', filter: operation => operation.kind === kind })
        await walError(wal.rotate(), 'WAL_FAILED')
        expect(wal.status).toBe('failed')
        await wal.close()
        const reopened = await fixture.open()
        expect(await collectIndexes(reopened.replay())).toEqual(range(1, 5))
        expect(await reopened.append('on')).toBe(6)
      }
    })

    test('keeps sealed segments unchanged across reopening', async () => {
      const fixture = createFixture()
      const before = await fixture.open({ rotation: { maxEntries: 7 } })
      for (const n of range(1, 20)) await before.append(`${n}`, { timestamp: n })
      await before.close()
      const wal = await fixture.open({ rotation: { maxEntries: 7 } })
      expect(wal.segments()).toMatchObject([
        { id: 1, firstIndex: 1, lastIndex: 7, entries: 7, sealed: true, firstTimestamp: 1, lastTimestamp: 7 },
        { id: 2, firstIndex: 8, lastIndex: 14, entries: 7, sealed: true, firstTimestamp: 8, lastTimestamp: 14 },
        { id: 3, firstIndex: 15, lastIndex: 20, entries: 6, sealed: false, firstTimestamp: 15, lastTimestamp: 20 },
      ])
      await appendEach(wal, '21', '22')
      expect(entriesPerSegment(wal)).toEqual([7, 7, 7, 1])
      expect(wal.stats()).toMatchObject({ segments: 4, rotations: 1 })
    })
  })
}
