// A view subtracts the record that a correction replaces, or stops.
import { firstValueFrom, type Observable } from 'rxjs'
import { describe, expect, it, onTestFinished } from 'vitest'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { type Entry, json, type ProjectOptions, project, readModel, type Wal } from '../../src/index.js'
import { scanLog } from '../../src/rxjs.js'
import { CORRECTED, importRows, type Row, row, summing, totalOf } from '../helpers/corrections.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { connectWasm } from '../helpers/projections/sqlite-drivers.js'
import { walError } from '../helpers/waiting.js'

type Options = { subtracts?: boolean; from?: 'start' }

async function openWith(rows: Row[]): Promise<Wal<Row>> {
  const wal = await openMemoryWal({ encoding: json<Row>(), logger: fakeLogger().logger })
  onTestFinished(() => wal.close())
  await importRows(wal, rows)
  return wal
}

/** Each returns a function that continues one view with the given options, and resolves to its total. */
const views = {
  'scanLog()': (wal: Wal<Row>) => {
    // A log object has one view of each name, so only the one that subtracts is continued.
    let subtracting: Observable<number> | undefined
    return ({ subtracts, from }: Options) => {
      if (!subtracts)
        return firstValueFrom(scanLog(wal, `plain-${wal.lastIndex}`, { ...summing, undo: undefined, from }))
      subtracting ??= scanLog(wal, 'total', { ...summing, from, revision: 1 })
      return firstValueFrom(subtracting)
    }
  },
  'catchUp()': (wal: Wal<Row>) => inSqlite(wal, model => model.catchUp()),
  'run()': (wal: Wal<Row>) => inSqlite(wal, model => untilProcessed(wal, signal => model.run({ signal }))),
  'project()': (wal: Wal<Row>) => {
    const keep = projected(wal)
    return ({ subtracts, from }: Options) => keep({ handlesCorrections: subtracts, from })
  },
}

async function untilProcessed(wal: Wal<Row>, run: (signal: AbortSignal) => Promise<void>): Promise<void> {
  const stop = new AbortController()
  const running = run(stop.signal)
  await Promise.race([running, wal.waitForProcessed('total', wal.lastIndex).catch(() => running)])
  stop.abort()
  await running
}

function inSqlite(wal: Wal<Row>, advance: (model: ReturnType<typeof readModel>) => Promise<void>) {
  const database = connectWasm(':memory:')
  onTestFinished(() => void database.close())
  database.exec('CREATE TABLE amounts (cents INTEGER)')
  const add = (cents: number) => void database.prepare('INSERT INTO amounts VALUES (?)').run(cents)
  return async ({ subtracts, from }: Options) => {
    const undo = subtracts ? ({ data }: Entry<Row>) => add(-data.cents) : undefined
    await advance(
      readModel(wal, 'total', { database, tables: ['amounts'], from, apply: ({ data }) => add(data.cents), undo }),
    )
    return Object(database.prepare('SELECT sum(cents) AS total FROM amounts').get()).total
  }
}

function projected(wal: Wal<Row>) {
  const view = { position: null as string | null, total: 0 }
  const functions: ProjectOptions<Row> = {
    readPosition: () => view.position,
    apply(entries) {
      if (entries.previousPosition !== view.position) return false
      Object.assign(view, { position: entries.position, total: view.total + totalOf(entries) })
      return true
    },
  }
  return async (options: Partial<ProjectOptions<Row>>) => {
    await untilProcessed(wal, signal => project(wal, 'total', { ...functions, ...options, signal }))
    return view.total
  }
}

describe.each(Object.entries(views))('%s', (_, create) => {
  it('stops at a correction, and continues once it can subtract', async () => {
    const wal = await openWith(CORRECTED.slice(0, 2))
    const totalWith = create(wal)
    expect(await totalWith({})).toBe(107)
    await importRows(wal, CORRECTED)
    const error = await walError(totalWith({}), 'WAL_UNSUPPORTED')
    expect(error).toMatchObject({ index: 3, message: expect.stringMatching(/'undo'|'handlesCorrections'/) })
    expect(await totalWith({ subtracts: true })).toBe(307)
  })

  it.each([true, false])('does not subtract a record from before its late start (subtracts: %s)', async subtracts => {
    const wal = await openWith(CORRECTED)
    await wal.truncateBefore(2)
    const error = await walError(create(wal)({ subtracts, from: 'start' }), 'WAL_UNSUPPORTED')
    expect(error.message).toContain('Entry 3 replaces entry 1, which the log has deleted')
  })

  it('starts late if the log has every record that is corrected', async () => {
    const wal = await openWith([row('gone', 1, 5000), ...CORRECTED])
    await wal.truncateBefore(2)
    expect(await create(wal)({ subtracts: true, from: 'start' })).toBe(307)
  })

  it('subtracts a record that it has counted before the log deleted it', async () => {
    const wal = await openWith(CORRECTED.slice(0, 2))
    const totalWith = create(wal)
    await totalWith({ subtracts: true })
    await importRows(wal, CORRECTED)
    await wal.truncateBefore(2)
    expect(wal.firstIndex).toBe(2)
    expect(await totalWith({ subtracts: true })).toBe(307)
  })
})

describe('the filter of a view', () => {
  const options = (accepts: (row: Row) => boolean) => ({
    handlesCorrections: true,
    filter: ({ data }: Entry<Row>) => accepts(data),
  })

  it.each<[string, (row: Row) => boolean]>([
    ['the record', ({ cents }) => cents < 150],
    ['the correction', ({ cents }) => cents > 150],
  ])('stops it if it accepts only %s', async (_, accepts) => {
    const error = await walError(projected(await openWith(CORRECTED))(options(accepts)), 'WAL_UNSUPPORTED')
    expect(error).toMatchObject({ index: 3, message: expect.stringContaining("'filter' accepts only one") })
  })

  it('may accept both or neither', async () => {
    expect(await projected(await openWith(CORRECTED))(options(({ id }) => id === 'a'))).toBe(300)
    expect(await projected(await openWith(CORRECTED))(options(({ id }) => id === 'b'))).toBe(7)
  })
})

it('update() decides on a state that has the queued corrections', async () => {
  const wal = await openWith(CORRECTED.slice(0, 2))
  const view = scanLog(wal, 'total', summing)
  await view.update(() => [])
  const importing = importRows(wal, CORRECTED)
  await expect.poll(() => wal.lastIndex, { interval: 0 }).toBe(4)
  await Promise.all([importing, view.update(sum => [row('balance', 1, -sum)])])
  expect((await wal.get(5)).data.cents).toBe(-307)
  expect(await firstValueFrom(view)).toBe(0)
})
