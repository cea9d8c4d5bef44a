import { readdirSync } from 'node:fs'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import zlib from 'node:zlib'
import { firstValueFrom } from 'rxjs'
import { describe, expect, it } from 'vitest'
import { verifyWal } from '../../src/extensions/admin/index.js'
import { directoryStore, restoreWal, shipWal, verifyArchive } from '../../src/extensions/ship/index.js'
import { aggregates, followWal, json, readModel, snapshotStore, type Wal } from '../../src/index.js'
import { scanLog } from '../../src/rxjs.js'
import { HAS_SQLITE } from '../helpers/platform.js'
import { connectBuiltIn } from '../helpers/projections/sqlite-drivers.js'
import { useCopyOf } from './copy.js'

/**
 * What a service of release 0.1 (commit 508722de) left after SIGKILL: torn commits, preallocated space, unreleased locks,
 * temporary files, and the state of each kind of reader. write-killed.mjs shows what they contain. Every later release
 * must read them, so never regenerate them.
 */
const { pathOf, open } = useCopyOf('format-0.1-killed')
const HAS_ZSTD = 'zstdDecompress' in zlib
const RETENTION = { maxAgeMs: 1000 * 365 * 86_400_000, holdForConsumers: ['sum', 'totals'] }

interface Order {
  n: number
  note: string
}

const openOrders = (name = 'orders') => open<Order>(name, { retention: RETENTION })
const appendOrder = (wal: Wal<Order>) => wal.append({ n: 9, note: '' }, { key: 'odd', expectedVersion: 4 })
const findingsOf = async (name: string) => (await verifyWal(pathOf(name))).findings.map(({ kind }) => kind)

function ordersUpTo(length: number) {
  return Array.from({ length }, (_, i) => i + 1).map(n => ({
    index: n,
    key: n % 2 ? 'odd' : 'even',
    version: Math.ceil(n / 2),
    headers: { n: `${n}` },
    data: { n, note: '.'.repeat(n > 4 ? 24_000 : 0) },
  }))
}

/** Returns the view's total, and the entries that it had to apply after its snapshot. */
async function querySum(wal: Wal<Order>) {
  const applied: number[] = []
  const evolve = ({ total }: { total: number }, { n }: Order) => {
    applied.push(n)
    return { total: total + n }
  }
  const { total } = await firstValueFrom(scanLog(wal, 'sum', { initial: () => ({ total: 0 }), evolve }))
  return { total, applied }
}

describe('the logs of a killed service of release 0.1', () => {
  it.each([
    ['orders', 8, ['torn']],
    ['import', 3, ['torn']],
    ['letters', 1, []],
    ['accounts', 124, []],
  ])('recover %s up to entry %i, and continue it', async (name, lastIndex, findings) => {
    expect(await findingsOf(name)).toEqual(findings)
    {
      await using wal = await open(name)
      expect(wal.recoveryReport.clean).toBe(false)
      expect(readdirSync(pathOf(name))).not.toContain('next.tmp')
      expect(readdirSync(pathOf(name))).not.toContain('compact.tmp')
      expect(await wal.append('new')).toBe(lastIndex + 1)
    }
    expect(await findingsOf(name)).toEqual([])
    await using reopened = await open(name)
    expect((await reopened.get(lastIndex + 1)).data).toBe('new')
  })

  it('give a follower the acknowledged entries before any recovery', async () => {
    await using follower = await followWal(pathOf('orders'), { encoding: json<Order>() })
    expect(await follower.replay().toArray()).toMatchObject(ordersUpTo(8))
  })

  it('keep their entries, keys and producers', async () => {
    await using wal = await openOrders()
    expect(await wal.replay().toArray()).toMatchObject(ordersUpTo(8))
    expect(await wal.replay({ key: 'odd' }).toArray()).toMatchObject([1, 3, 5, 7].map(index => ({ index })))
    expect(await wal.lastSequence('shop')).toBe(8n)
    expect(await appendOrder(wal)).toBe(9)
  })

  it.each([
    ['mail', {}, [5, 6, 7, 8, 9]],
    ['failed', {}, [3, 4, 5, 6, 7, 8, 9]],
    // Its hint says that the even key is done.
    ['hooks', { concurrency: 2 }, [3, 5, 7, 9]],
  ])('resume the consumer %s', async (name, options, expected) => {
    await using wal = await openOrders()
    const delivered: number[] = []
    const consumer = wal.consumer(name)
    const running = consumer.run(entries => void delivered.push(...entries.map(({ index }) => index)), options)
    await Promise.race([running, consumer.waitForProcessed(await appendOrder(wal))])
    await consumer.close()
    expect(delivered).toEqual(expected)
  })

  it('keep the failure of a consumer, and the dead letter of another', async () => {
    await using wal = await openOrders()
    expect(wal.consumers().find(({ name }) => name === 'failed')).toMatchObject({
      state: 'stopped',
      failedIndex: 3,
      error: { message: 'order 3 is refused' },
    })
    await using letters = await open('letters')
    const headers = {
      n: '2',
      'walrus-consumer': 'mail',
      'walrus-error': 'order 2 is refused',
      'walrus-source-id': await wal.entryId(2),
      'walrus-source-index': '2',
    }
    expect(await letters.replay().toArray()).toMatchObject([{ key: 'even', data: { n: 2 }, headers }])
  })

  it('continue a view and a snapshot store from their last complete snapshots', async () => {
    await using wal = await openOrders()
    await appendOrder(wal)
    expect(await querySum(wal)).toEqual({ total: 45, applied: [5, 6, 7, 8, 9] })

    const store = snapshotStore(pathOf('orders', 'snapshots', 'own'))
    expect(await store.load(wal)).toMatchObject({ index: 4, state: { count: 4 } })
    await store.save(wal, 9, { count: 9 })
    expect(await store.load(wal)).toMatchObject({ index: 9, state: { count: 9 } })
  })

  it.runIf(HAS_SQLITE)('continue a read model from its position row', async () => {
    const database = connectBuiltIn(pathOf('totals.db'))
    const wal = await openOrders()
    const add = database.prepare('UPDATE totals SET total = total + ? WHERE key = ?')
    const totals = readModel(wal, 'totals', {
      database,
      tables: ['totals'],
      apply: ({ key, data }) => add.run(data.n, key!),
    })
    const running = totals.run()
    await appendOrder(wal)
    await Promise.race([running, totals.catchUp()])
    const select = database.prepare('SELECT total FROM totals WHERE key = ?')
    const rows = [select.get('odd'), select.get('even')]
    await wal.close()
    await running
    database.close()
    expect(rows).toEqual([{ total: 25 }, { total: 20 }])
  })

  it('load an aggregate from its stored state', async () => {
    await using wal = await open<number>('accounts')
    // A stored state belongs to the source text of these functions.
    const withSource = <F extends object>(source: string, fn: F) => Object.assign(fn, { toString: () => source })
    const applied: number[] = []
    const balances = aggregates(wal, {
      initial: withSource('() => 0', () => 0),
      evolve: withSource('(balance, n) => balance + n', (balance: number, n: number) => {
        applied.push(n)
        return balance + n
      }),
      snapshots: 'balances',
    })
    await wal.append(5, { key: 'ada', expectedVersion: 120 })
    expect(await balances.load('ada')).toMatchObject({ state: 125, version: 121 })
    expect(applied).toEqual([5])
  })

  it('finish an interrupted erasure', async () => {
    await using wal = await open('accounts')
    await wal.compact()
    const ada = Array.from({ length: 120 }, () => ({ key: 'ada', data: 1 }))
    expect(await wal.replay().toArray()).toMatchObject([
      ...ada,
      { key: 'erased', data: 0 },
      { key: 'deleted', data: 0 },
    ])
    await expect(wal.get(123)).rejects.toMatchObject({ code: 'WAL_ERASED' })
    expect(await wal.keys().toArray()).toEqual(['ada'])
  })

  it('resume an import without duplicates', async () => {
    await using wal = await open('import')
    const file = Readable.from([Buffer.from('"a"\n"b"\n"c"\n"d"\n')])
    await pipeline(file, wal.writable({ input: 'lines', producer: { id: 'file' } }))
    expect((await wal.replay().toArray()).map(({ data }) => data)).toEqual(['a', 'b', 'c', 'd'])
  })

  it('have a backup that opens with its view', async () => {
    expect(await findingsOf('backup')).toEqual([])
    await using wal = await openOrders('backup')
    expect(await wal.replay().toArray()).toMatchObject(ordersUpTo(6))
    expect(await querySum(wal)).toEqual({ total: 21, applied: [5, 6] })
    expect(await wal.append({ n: 7, note: '' }, { key: 'odd', expectedVersion: 3 })).toBe(7)
  })

  it.runIf(HAS_ZSTD)('have an archive that restores, and that a new shipper continues', async () => {
    const store = directoryStore(pathOf('archive'))
    await restoreWal(store, pathOf('before'))
    await using before = await openOrders('before')
    expect(await before.replay().toArray()).toMatchObject(ordersUpTo(6))

    await using wal = await openOrders()
    const shipper = await shipWal(wal, store)
    await appendOrder(wal)
    await shipper.close()
    expect((await verifyArchive(store, { full: true })).findings).toEqual([])
    await restoreWal(store, pathOf('after'))
    await using after = await openOrders('after')
    expect(await after.replay().toArray()).toMatchObject([...ordersUpTo(8), { index: 9 }])
    expect(await querySum(after)).toEqual({ total: 45, applied: [5, 6, 7, 8, 9] })
  })
})
