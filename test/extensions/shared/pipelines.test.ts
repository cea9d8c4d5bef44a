// The chunks of a stream share requests, and yet each is accepted, rejected and acknowledged on its own.
import { pipeline } from 'node:stream/promises'
import { describe, expect, it } from 'vitest'
import { type Encoding, json } from '../../../src/index.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { dataOf, sharedFixture } from '../../helpers/shared/fixture.js'
import { openInRole, ROLES } from '../../helpers/shared/roles.js'
import { rejection, until } from '../../helpers/waiting.js'

const numbers = (count: number) => Array.from({ length: count }, (_, i) => i + 1)

describe.runIf(CAN_SHARE).each(ROLES)('a pipeline into %s', role => {
  it('names the chunk that the log rejects, and stores exactly those before it', async () => {
    const { wal } = await openInRole(role, { encoding: json() })
    const entries = numbers(3000).map(n => ({ data: n, key: 'k', ...(n === 1234 && { expectedVersion: 0 }) }))
    const stream = wal.writable({ input: 'entry' })
    expect(await rejection(pipeline(entries, stream))).toMatchObject({
      code: 'WAL_WRONG_EXPECTED_VERSION',
      chunk: 1234,
    })
    expect(await stream.settled()).toMatchObject({ committedEntries: 1233, firstIndex: 1, lastIndex: 1233 })
    expect(await dataOf(wal)).toEqual(numbers(1233))
  })

  it('names the line that the log rejects, also after blank lines', async () => {
    const { wal } = await openInRole(role, { encoding: json(), maxEntryBytes: 1000, maxBatchBytes: 1000 })
    const text = `1\n\n2\n\n"${'x'.repeat(2000)}"\n3\n`
    expect(await rejection(pipeline([text], wal.writable({ input: 'lines' })))).toMatchObject({ line: 5 })
    expect(await dataOf(wal)).toEqual([1, 2])
  })

  it('resumes a producer after the last chunk that was stored', async () => {
    const { wal } = await openInRole(role, { encoding: json() })
    const options = { producer: { id: 'import' } }
    await rejection(pipeline([...numbers(700), 1n], wal.writable(options)))
    const rerun = wal.writable(options)
    await pipeline(numbers(2000), rerun)
    expect([rerun.skippedChunks, rerun.committedEntries]).toEqual([700, 1300])
    expect(await dataOf(wal)).toEqual(numbers(2000))
  })

  it.each([{}, { key: 'k' }])("checks a producer's input against its first run, with %j", async shape => {
    const { wal } = await openInRole(role, { encoding: json() })
    const options = { ...shape, producer: { id: 'a "quoted" \\ é' } }
    await pipeline(numbers(50), wal.writable(options))
    expect(await wal.lastSequence(options.producer.id)).toBe(50n)
    const rerun = pipeline(numbers(60).with(7, 0), wal.writable(options))
    expect(await rejection(rerun)).toMatchObject({ code: 'WAL_MISMATCH', chunk: 50 })
    const stored = await wal.replay().toArray()
    expect(stored.map(({ data, key }) => [data, key])).toEqual(numbers(50).map(n => [n, shape.key]))
  })

  it('keeps the order of the calls among streams and appends', async () => {
    const { wal } = await openInRole(role, { encoding: json() })
    const [first, second] = [wal.writable(), wal.writable()]
    first.write(1)
    const appended = wal.append(2)
    first.write(3)
    second.write(4)
    first.write(5)
    await Promise.all([appended, first.settled(), second.settled()])
    expect(await dataOf(wal)).toEqual(numbers(5))
    expect([first.committedEntries, first.firstIndex, first.lastIndex]).toEqual([3, 1, 5])
  })

  it('copies the output of an encoder that reuses its buffer', async () => {
    const reused = Buffer.alloc(2)
    const encoding: Encoding<number> = {
      name: 'uint16',
      encode: value => reused.subarray(0, reused.writeUInt16LE(value)),
      decode: bytes => Buffer.from(bytes).readUInt16LE(),
    }
    const { wal } = await openInRole(role, { encoding })
    await pipeline(numbers(500), wal.writable())
    expect((await wal.replay().toArray()).map(({ data }) => data)).toEqual(numbers(500))
  })
})

describe.runIf(CAN_SHARE)('the chunks of one write into a shared log', () => {
  it.each([{}, { key: 'k' }])('share a few requests, with %j', async options => {
    const { share, silentOwner } = sharedFixture()
    const owner = await silentOwner()
    const wal = await share()
    const piped = pipeline([numbers(5000).join('\n')], wal.writable({ input: 'lines', ...options }))
    await until(() => owner.chunks().length === 5000)
    expect(owner.appends.length).toBeLessThan(20)
    await Promise.all([owner.handOver(), piped])
    expect(await dataOf(wal)).toEqual(numbers(5000))
  })

  describe.each([{}, { producer: { id: 'import' } }])('of which the owner has admitted only some, with %j', options => {
    async function holdInMiddleOfRequest() {
      const opened = await openInRole('a non-owner', { encoding: json(), highWaterMark: 1000 })
      const { wal, owned, setDisk } = opened
      const stream = wal.writable({ input: 'lines', ...options })
      setDisk('held')
      const piped = pipeline([`${numbers(300).join('\n')}\n`], stream)
      await until(() => owned.lastIndex > 0)
      expect(owned.lastIndex).toBeLessThan(100)
      return { ...opened, stream, piped, admitted: owned.lastIndex }
    }

    it('are each stored once after a handover', async () => {
      const { wal, owned, first, setDisk, stream, piped } = await holdInMiddleOfRequest()
      const closed = first.close()
      await until(() => owned.status !== 'open')
      setDisk('ok')
      await Promise.all([closed, piped])
      expect(stream.committedEntries).toBe(300)
      expect(await dataOf(wal)).toEqual(numbers(300))
    })

    it('are counted as they commit, although the rest waits for space', async () => {
      const { wal, owned, setDisk, stream, piped, admitted } = await holdInMiddleOfRequest()
      void owned.waitForCommit(admitted).then(() => setDisk('full'))
      setDisk('ok')
      await until(() => owned.status === 'paused' && stream.committedEntries === owned.committedIndex)
      expect(stream.committedEntries).toBeGreaterThanOrEqual(admitted)
      expect(stream.committedEntries).toBeLessThan(300)
      setDisk('ok')
      await piped
      expect(await dataOf(wal)).toEqual(numbers(300))
    })
  })
})
