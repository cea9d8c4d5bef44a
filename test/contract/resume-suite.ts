import { describe, expect, test } from 'vitest'
import type { FixtureFactory } from '../helpers/log-fixture.js'
import { expectResume, KEYED, REPLACED, tails } from '../helpers/readers/resume.js'
import { walError } from '../helpers/waiting.js'

/** How a plain read starts at a position, keeps up, and ends. */
export function resumeSuite(createFixture: FixtureFactory): void {
  async function open() {
    const fixture = createFixture()
    const wal = await fixture.open()
    await wal.appendBatch(['1', '2', '3', '4'], KEYED)
    return { fixture, wal, position: await wal.entryId(2) }
  }

  describe('from: { position }', () => {
    test('continues after the entry until it is replaced', async () => {
      const { wal, position } = await open()
      await wal.truncateAfter(2)
      await wal.appendBatch(['new 3', 'new 4'], KEYED)
      await expectResume(wal, position, [3, 4])

      await wal.truncateAfter(1)
      await expectResume(wal, position, REPLACED)
      await wal.appendBatch(['new 2', 'new 3'], KEYED)
      await expectResume(wal, position, REPLACED)
    })

    test('continues after a deleted entry of an earlier epoch, unless the next one is deleted too', async () => {
      const { fixture, wal: first, position: early } = await open()
      const position = await first.entryId(4)
      await first.close()
      const second = await fixture.open()
      if (createFixture.hasFiles !== false) await second.rotate()
      await second.append('5', KEYED)
      await second.truncateBefore(5)
      await second.close()

      const wal = await fixture.open()
      await expectResume(wal, position, [5])
      await expectResume(wal, early, { code: 'WAL_TRUNCATED', lost: 'before' })
    })

    test('refuses a position of another log', async () => {
      const { wal } = await open()
      for (const start of ['2-1', '9-1', '2-7']) await expectResume(wal, `${start}-0123456789abcdef`, REPLACED)
    })

    test('fails a tail whose entry is truncated before it has read anything', async () => {
      const { wal } = await open()
      const failed = walError(wal.tail({ from: { position: await wal.entryId(4) } }).next(), 'WAL_TRUNCATED')
      await wal.truncateAfter(3)
      expect(await failed).toMatchObject(REPLACED)
    })

    test('does not skip versions of a key that were deleted after the position', async () => {
      const { wal, position } = await open()
      await wal.deleteKey('a', 'deleted')
      await walError(wal.replay({ ...KEYED, from: { position } }).next(), 'WAL_TRUNCATED')
    })
  })

  describe('a tail', () => {
    test('fails if the log closes before `to`', async () => {
      const { wal } = await open()
      const reads = Object.values(tails).map(read => walError(read(wal, { to: 5 }), 'WAL_CLOSED'))
      await wal.replay().toArray()
      await Promise.all([wal.close(), ...reads])
    })

    test.each([{}, KEYED])('ends normally if the log closes after `to` was delivered: %j', async options => {
      const { wal } = await open()
      const chunks = wal.tail({ ...options, to: 4 }).chunks()
      expect((await chunks.next()).value).toHaveLength(4)
      await wal.close()
      expect((await chunks.next()).done).toBe(true)
    })

    test('gets the commits that it has missed in one chunk, within its limits', async () => {
      const { wal } = await open()
      const options = [{}, {}, { keyPrefix: 'a' }, { chunkMaxEntries: 2 }, { chunkMaxBytes: 2750 }]
      const readers = options.map(limits => wal.tail(limits).chunks())
      for (const reader of readers) while ((await reader.next()).value!.lastIndex < 4);
      for (let i = 0; i < 5; i++) await wal.append('x'.repeat(700), KEYED)
      await wal.version('a') // Brings a client of a shared log up to date.

      const chunks = await Promise.all(readers.map(reader => reader.next()))
      const indexes = chunks.map(({ value }) => value!.map(({ index }) => index).join(''))
      expect(indexes).toEqual(['56789', '56789', '56789', '56', '567'])
    })
  })
}
