import { pipeline } from 'node:stream/promises'
import { firstValueFrom } from 'rxjs'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { verifyWal } from '../../src/extensions/admin/index.js'
import { aggregates, json, structured } from '../../src/index.js'
import { scanLog } from '../../src/rxjs.js'
import { walrus } from '../helpers/cli/in-process.js'
import { useCopyOf } from './copy.js'

/**
 * What release 0.3 (commit 16c17e1af) added to the format: ids, the highest key of a segment, the time of the newest
 * record, the fact of retention, null prototypes, encoded states and the report of a full log. write-ids.mjs shows what
 * the logs contain. Every later release must read them, so never regenerate them.
 */
const { pathOf, open } = useCopyOf('format-0.3-ids')

interface Payment {
  id: string | number
  cents: number
  revision: number
}

const uniqueBy = ({ id }: { id: string | number }) => id

describe.each([
  { name: 'rising', idOf: (n: number) => n },
  { name: 'unordered', idOf: (n: number) => `id-${(n * 13) % 32}` },
  { name: 'ndjson', idOf: (n: number) => n },
  { name: 'killed', idOf: (n: number) => n },
])('the ids that release 0.3 has stored in the log $name', ({ name, idOf }) => {
  const payments = Array.from({ length: 32 }, (_, n): Payment => ({ id: idOf(n), cents: n, revision: 1 }))

  it('are all known, so that an import stores only the new one', async () => {
    const added = { id: 100, cents: 100, revision: 1 }
    {
      await using wal = await open<Payment>(name)
      await pipeline([added, ...[...payments].reverse()], wal.writable({ uniqueBy }))
      expect((await wal.replay().toArray()).map(({ data }) => data)).toEqual([...payments, added])
    }
    expect((await verifyWal(pathOf(name))).findings).toEqual([])
  })

  it('take corrections', async () => {
    await using wal = await open<Payment>(name)
    const corrected = payments.map(payment => ({ ...payment, cents: 1000, revision: 2 }))
    await pipeline(corrected, wal.writable({ uniqueBy, newestBy: ({ revision }) => revision }))
    const total = scanLog(wal, 'total', {
      initial: (): number => 0,
      evolve: (sum, { cents }) => sum + cents,
      undo: (sum, { cents }) => sum - cents,
    })
    expect(await firstValueFrom(total)).toBe(32_000)
  })
})

describe('the files of release 0.3', () => {
  it('know an id by the spelling that it had before the schema', async () => {
    const encoding = json({ schema: z.object({ id: z.string().toLowerCase() }) })
    await using wal = await open<{ id: string }>('converted', { encoding })
    await pipeline([{ id: 'C-1' }], wal.writable({ uniqueBy }))
    expect(await wal.replay().toArray()).toMatchObject([{ key: 'C-1', data: { id: 'c-1' } }])
  })

  it('remember the time of a deleted record', async () => {
    await using wal = await open<{ id: number; time: number }>('times')
    const store = (year: number) =>
      pipeline([{ id: year, time: Date.UTC(year) }], wal.writable({ uniqueBy, timeOf: ({ time }) => time }))
    await expect(store(2000)).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
    await store(2020)
    await store(2021)
    expect(await wal.replay().toArray()).toMatchObject([{ key: '2020' }, { key: '2021' }])
  })

  it('remember that a log has had retention', async () => {
    await using wal = await open('times')
    const load = async () => aggregates(wal, { initial: () => 0, evolve: count => count }).load('2020')
    await expect(load()).rejects.toThrow('retention')
  })

  it('load an entry and a state without a prototype', async () => {
    await using wal = await open<{ n: number }>('prototypes', { encoding: structured() })
    const state = await firstValueFrom(scanLog(wal, 'first', { initial: () => ({ n: 0 }), evolve: state => state }))
    const { data } = (await wal.get(2))!
    expect([state, data].map(value => [value.n, Object.getPrototypeOf(value)])).toEqual([
      [1, null],
      [2, null],
    ])
  })

  it('load the state of a key', async () => {
    await using wal = await open<number>('states')
    const evolve = (sum: number, n: number) => sum + n
    const sums = aggregates(wal, { initial: (): number => 0, evolve, snapshots: 'sums', encoding: json<number>() })
    expect(await sums.load('ann')).toMatchObject({ state: 120, version: 120 })
  })

  it('have every entry of a log that was full when it was closed', async () => {
    expect(await walrus(['info', pathOf('paused')])).toMatchObject({ out: expect.stringContaining('full') })
    await using wal = await open('paused')
    expect(await wal.replay().toArray()).toHaveLength(wal.lastIndex)
    expect(wal.lastIndex).toBe(117)
  })
})
