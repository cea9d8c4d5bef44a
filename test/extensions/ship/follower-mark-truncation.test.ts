import { readdirSync, renameSync } from 'node:fs'
import { describe, expect, it, onTestFinished } from 'vitest'
import { shipperName } from '../../../src/common/hold-kind.js'
import { backupWal, trimWal } from '../../../src/extensions/admin/index.js'
import { directoryStore, shipWal, verifyArchive } from '../../../src/extensions/ship/index.js'
import { followWal, openWal, text, type Wal } from '../../../src/index.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { walError } from '../../helpers/waiting.js'

async function emptyOutbox() {
  const [directory, store] = [tempDirectory('log'), directoryStore(tempDirectory('archive'))]
  const options = { encoding: text(), logger: fakeLogger().logger }
  const retention = { maxBytes: 2 ** 22, holdForConsumers: ['api'], deleteConsumed: true }
  const wal = await openWal(directory, { ...options, retention })
  onTestFinished(() => wal.close())

  async function ship() {
    await using follower = await followWal(directory, options)
    await (await shipWal(follower, store, { logger: options.logger })).close()
  }
  return { directory, options, wal, store, ship }
}

/** An outbox that has delivered four entries, and whose separate shipper has stopped after the first. */
async function outbox() {
  const log = await emptyOutbox()
  const { wal, ship } = log
  void wal.consumer('api', { checkpointIntervalMs: 1 }).run(() => {})
  await wal.append('a')
  await ship()
  for (const data of 'bcd') {
    await wal.rotate()
    await wal.waitForProcessed('api', await wal.append(data))
  }
  return log
}

const SHIPPER = expect.stringMatching(/^separate shipper 'walrus\.shipper\./)

describe('the mark of a separate shipper', () => {
  it('stops truncateBefore() with keepHeld: true at the first unshipped entry', async () => {
    const { wal, store, ship } = await outbox()
    await wal.truncateBefore(5, { keepHeld: true })
    expect(wal.firstIndex).toBe(2)
    await ship()
    expect(await verifyArchive(store)).toMatchObject({ gaps: [], lastIndex: 4 })
  })

  it('makes truncateBefore() reject until the entries are shipped', async () => {
    const { wal, ship } = await outbox()
    expect(await walError(wal.truncateBefore(5), 'WAL_UNSUPPORTED')).toMatchObject({ heldBy: [SHIPPER] })
    expect((await wal.get(2)).data).toBe('b')
    await ship()
    await wal.truncateBefore(5)
    expect(wal.firstIndex).toBe(5)
  })

  it('makes truncateBefore() reject', async () => {
    const { wal } = await outbox()
    const { heldBy } = await walError(wal.truncateBefore(5), 'WAL_UNSUPPORTED')
    expect(heldBy).toEqual([SHIPPER])
  })

  it('is named beside a listed consumer, if both are behind', async () => {
    const { wal, directory, options } = await outbox()
    await wal.close()
    const retention = { maxBytes: 2 ** 22, holdForConsumers: ['api'], deleteConsumed: true }
    await using reopened = await openWal(directory, { ...options, retention })
    await reopened.append('e')

    const { heldBy } = await walError(reopened.truncateBefore(6), 'WAL_UNSUPPORTED')
    expect(heldBy).toEqual(["consumer 'api'", SHIPPER])
  })

  it('is left out of a backup', async () => {
    const { directory, options } = await outbox()
    const target = `${tempDirectory('backup')}/log`
    await backupWal(directory, target)
    expect(readdirSync(`${target}/consumers`).filter(file => file.startsWith('@shipping'))).toEqual([])
    await using backup = await openWal(target, options)
    await backup.deleteConsumer('api')
    await backup.truncateBefore(5)
    expect(backup.firstIndex).toBe(5)
  })

  it('is removed by deleteConsumer()', async () => {
    const { wal, store } = await outbox()
    await wal.deleteConsumer(shipperName(store.name))
    await wal.truncateBefore(5)
    expect(wal.firstIndex).toBe(5)
  })

  it('is passed by keepHeld: false', async () => {
    const { wal } = await outbox()
    await wal.truncateBefore(5, { keepHeld: false })
    expect(wal.firstIndex).toBe(5)
  })

  it('also stops a script that opens the log without retention', async () => {
    const { wal, directory, options } = await outbox()
    await wal.close()
    await using script = await openWal(directory, options)
    await walError(script.truncateBefore(5), 'WAL_UNSUPPORTED')
  })

  it('stops a trim, unless it is forced', async () => {
    const { wal, directory } = await outbox()
    await wal.close()
    const consumers = [expect.stringContaining('walrus.shipper.')]
    expect(await trimWal(directory, { before: 4 })).toMatchObject({ firstIndex: 2, consumers })
    expect(await trimWal(directory, { before: 4, force: true })).toMatchObject({ firstIndex: 4 })
  })

  it('holds nothing once it has expired', async () => {
    const { wal, directory } = await outbox()
    const mark = readdirSync(`${directory}/consumers`).find(file => file.startsWith('@shipping'))!
    renameSync(`${directory}/consumers/${mark}`, `${directory}/consumers/${mark.replace(/\d+$/, '1')}`)
    await wal.truncateBefore(5)
    expect(wal.firstIndex).toBe(5)
  })
})

describe.each([
  ['truncateAfter()', 2, (wal: Wal<string>) => wal.truncateAfter(1)],
  ['reset()', 1, (wal: Wal<string>) => wal.reset(1)],
])('the mark of a separate shipper, after %s has replaced shipped entries', (_, firstReplaced, removeEntries) => {
  async function fillToFour(wal: Wal<string>) {
    while (wal.lastIndex < 4) {
      await wal.append('entry')
      await wal.rotate()
    }
  }

  async function processFour(wal: Wal<string>) {
    const api = wal.consumer('api')
    void api.run(() => {})
    await api.waitForProcessed(4)
    await api.checkpoint()
  }

  /** The mark is at entry 4, and the consumer has processed the new entry 4. */
  async function replaced() {
    const log = await emptyOutbox()
    const { wal, ship } = log
    await fillToFour(wal)
    await ship()
    await removeEntries(wal)
    await fillToFour(wal)
    await processFour(wal)
    return log
  }

  it('makes truncateBefore() reject until the new entries are shipped', async () => {
    const { wal, ship } = await replaced()
    await walError(wal.truncateBefore(5), 'WAL_UNSUPPORTED')
    await ship()
    await wal.truncateBefore(5)
    expect(wal.firstIndex).toBe(5)
  })

  it('lets truncateBefore() pass as soon as a running shipper has flushed the new entries', async () => {
    const { wal, directory, options, store } = await emptyOutbox()
    await fillToFour(wal)
    await using follower = await followWal(directory, options)
    await using shipper = await shipWal(follower, store, { logger: options.logger })
    await shipper.flush()

    await removeEntries(wal)
    await fillToFour(wal)
    await processFour(wal)
    await follower.catchUp()
    await shipper.flush()
    await wal.truncateBefore(5)
    expect(wal.firstIndex).toBe(5)
  })

  it('keeps the new entries from keepHeld: true and from deleteConsumed', async () => {
    const { wal, store, ship } = await replaced()
    await wal.truncateBefore(5, { keepHeld: true })
    await wal.close()
    expect(wal.firstIndex).toBe(firstReplaced)
    await ship()
    expect(await verifyArchive(store)).toMatchObject({ gaps: [], lastIndex: 4 })
  })

  it('keeps the new entries from a trim', async () => {
    const { wal, directory } = await replaced()
    await wal.close()
    expect(await trimWal(directory, { before: 4 })).toMatchObject({ firstIndex: firstReplaced })
  })
})
