import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../src/extensions/testing/simulated.js'
import { snapshotStore, type WalOptions } from '../../src/index.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { range } from '../helpers/log-fixture.js'
import { closeAfterEach, openLog } from '../helpers/open-log.js'
import { turns } from '../helpers/waiting.js'

const track = closeAfterEach()

async function open(options: WalOptions = {}, fs = new SimulatedFileSystem()) {
  const { logger, lines } = fakeLogger()
  const wal = track(await openLog(fs, { logger, slowSyncMs: Infinity, ...options }))
  const warnings = () => lines.filter(({ level }) => level === 'warn' || level === 'error')
  async function addProducers(prefix: string, count: number): Promise<void> {
    await Promise.all(range(1, count).map(n => wal.append('x', { producer: { id: `${prefix}${n}`, sequence: 1 } })))
    await turns(1)
  }
  return { wal, fs, warnings, addProducers }
}

describe('a consumer of a log whose first entries are gone', () => {
  it.each([
    ['warns if it is new', {}, false, [{ consumer: 'mailer', firstIndex: 3 }]],
    ["is quiet with from: 'start'", { from: 'start' }, false, []],
    ['is quiet with a checkpoint', {}, true, []],
  ] as const)('%s', async (_, options, hasCheckpoint, expected) => {
    const { wal, warnings } = await open()
    for (const data of 'abc') await wal.append(data)
    await wal.truncateBefore(3, { keepHeld: false })
    const consumer = wal.consumer('mailer', options)
    if (hasCheckpoint) await consumer.checkpoint(2)
    await Promise.race([consumer.run(() => {}), consumer.waitForCaughtUp()])
    expect(warnings()).toMatchObject(expected)
  })
})

describe('the limit of producers', () => {
  it('is announced at four fifths, and again only for a higher count', async () => {
    const { wal, warnings, addProducers } = await open()
    await addProducers('a', 819)
    expect(warnings()).toEqual([])
    await addProducers('b', 1)
    await wal.deleteProducer('b1')
    await addProducers('c', 2)
    expect(warnings()).toMatchObject([{ producers: 820, maxProducers: 1024 }, { producers: 821 }])
  })
})

it("warns of a skipped snapshot through the log's logger, unless it only has an old revision", async () => {
  const { wal, fs, warnings } = await open()
  const store = (revision: number) => snapshotStore('/snapshots', { fileSystem: fs, revision })
  await store(1).save(wal, await wal.append('a'), {})
  await store(2).load(wal)
  expect(warnings()).toEqual([])

  await wal.truncateAfter(0)
  await store(1).load(wal)
  expect(warnings()).toMatchObject([{ message: 'snapshot skipped' }])
})
