import { expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, openLog } from '../../helpers/open-log.js'
import { turns } from '../../helpers/waiting.js'
import { filesWith, fill, indexesOf, LIVE } from './fixture.js'

const track = closeAfterEach()

it('logs an error that names the consumer which holds an erasure', async () => {
  const { logger, lines } = fakeLogger()
  const wal = track(await openLog(undefined, { logger }))
  await fill(wal)
  await wal.consumer('retired').checkpoint(1)
  await wal.compact()
  await wal.deleteKey('gone', 'tombstone')
  await wal.compact()
  const errors = lines.filter(({ level }) => level === 'error')
  expect(errors).toMatchObject([{ message: 'erasure is unfinished', heldBy: ["consumer 'retired'"] }])
})

it('opens none of the segments that an earlier compaction has finished', async () => {
  const fs = new SimulatedFileSystem()
  const wal = track(await openLog(fs))
  await fill(wal)
  await wal.deleteKey('gone', 'tombstone')
  await wal.compact()
  const finished = wal.segments().slice(0, 2)
  const opened: string[] = []
  fs.slow = ({ kind, path }) => void (kind === 'open' && opened.push(path))
  await wal.compact()
  expect(finished.filter(({ path }) => opened.includes(path))).toEqual([])
})

it.each([false, true])('survives EMFILE at each step of compression and erasure (sticky: %s)', async sticky => {
  for (let nth = 1; ; nth++) {
    const [fs, clock] = [new SimulatedFileSystem(), new ManualClock()]
    const first = await openLog(fs, { clock })
    await fill(first)
    await first.rotate()
    await first.deleteKey('gone', 'tombstone')
    await first.close()
    const wal = await openLog(fs, { clock, compression: 'gzip' })
    const filter = ({ kind }: { kind: string }) => ['open', 'create', 'list', 'syncDirectory'].includes(kind)
    const fault = fs.failNth(nth, { error: 'EMFILE', harmless: true, sticky, filter })
    await turns(100)
    await wal.compact().catch(error => expect(error.code).toBe('WAL_IO'))
    fs.clearFaults()
    expect(wal.status, `fault ${nth}`).toBe('open')
    // Power loss now must not make the next compaction miss anything.
    for (const disk of [fs.crashImage({ seed: nth }), fs]) {
      const log = disk === fs ? wal : await openLog(disk)
      await log.compact()
      expect([await filesWith(disk), await indexesOf(log)], `fault ${nth}`).toEqual([[], LIVE])
      await log.close()
    }
    if (fault.fired === 0) break
  }
})

it.each([0, 1, 2, 3])('erases the originals of entries that recovery copied after a compaction (%i)', async seed => {
  const fs = new SimulatedFileSystem()
  const first = track(await openLog(fs, { sync: 'never' }))
  await first.append('public')
  await first.sync()
  await first.appendBatch(['SECRET 1', 'SECRET 2'], { key: 'gone' })
  await first.compact()
  const image = fs.crashImage({ seed })
  const wal = track(await openLog(image))
  await wal.deleteKey('gone', 'tombstone')
  await wal.compact()
  expect(await filesWith(image)).toEqual([])
})
