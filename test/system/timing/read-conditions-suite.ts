// Each reader and view meets commits that two writers share, holes, and chunks that end inside a commit.
import { describe, expect, it } from 'vitest'
import { aggregates, json, project, readModel, type Wal } from '../../../src/index.js'
import { range } from '../../helpers/log-fixture.js'
import { openLog } from '../../helpers/open-log.js'
import { HAS_SQLITE } from '../../helpers/platform.js'
import { connectBuiltIn, connectWasm } from '../../helpers/projections/sqlite-drivers.js'
import { type Delivered, WAY_NAMES, WAYS, type WayName } from '../../helpers/readers/ways.js'
import { checkEach, namesOf, product, sample, type Tier } from './cells.js'
import { createStage, errorOf, type Stage, settles } from './stage.js'

/** The data of each entry is its index. */
const COMMITS = [range(1, 3), range(4, 7), range(8, 10)]
const LAST = 10
const KEY = 'own'

const CELLS = product({
  /** The entries of the second writer. The last one replaces the earlier ones, which a compaction erases. */
  others: [
    [1, 4, 8],
    [2, 3, 7],
    [4, 5, 9],
  ],
  holes: ['none', 'unselected', 'erased'],
  chunkMaxEntries: [undefined, 2, 3],
})

type Cell = (typeof CELLS)[number]

function expectedOf({ others, holes }: Cell): number[] {
  const missing: readonly number[] = { none: [], unselected: others, erased: others.slice(0, -1) }[holes]
  return range(1, LAST).filter(index => !missing.includes(index))
}

const scopeOf = ({ holes }: Cell) => (holes === 'unselected' ? { keyPrefix: KEY } : {})
const limitOf = ({ chunkMaxEntries }: Cell) => (chunkMaxEntries ? { chunkMaxEntries } : {})

async function fill(wal: Wal<number>, { others, holes }: Cell, afterCommit?: (lastIndex: number) => unknown) {
  const append = (index: number) =>
    wal.append(
      index,
      others.some(other => other === index)
        ? { key: 'other', deletes: index === others.at(-1) ? 'earlier' : undefined }
        : { key: KEY },
    )
  for (const commit of COMMITS) {
    await Promise.all(commit.map(append))
    await afterCommit?.(commit.at(-1)!)
  }
  if (holes === 'erased') await wal.compact({ upTo: LAST })
}

/** An entry in the middle of the middle commit, which every cell selects. */
const MIDDLE = 6
const ENDINGS = ['the end of the log', 'its last index', 'an undecodable entry'] as const

async function checkReader(way: WayName, ending: (typeof ENDINGS)[number], cell: Cell): Promise<void> {
  const { fs, options } = createStage()
  const upcast = (data: unknown) => (data === MIDDLE ? expect.unreachable('bad entry') : (data as number))
  const isBad = ending === 'an undecodable entry'
  await using wal = await openLog(fs, { ...options, encoding: json<number>(isBad ? { upcast } : {}) })

  // A tail that lags gets the commits from memory, and merges them.
  const live = way !== 'reverse' && cell.holes !== 'erased'
  const filled = fill(wal, cell)
  if (!live) await filled
  const to = ending === 'its last index' ? MIDDLE : LAST
  const seen: number[] = []
  const take = (entries: readonly Delivered<number>[]) => seen.push(...entries.map(({ data }) => data))
  const request = { live, from: 1, to, ...scopeOf(cell), ...limitOf(cell) }
  const error = await settles('the reader', errorOf(WAYS[way](wal, request, { ready: filled, take })))
  await filled

  const expected = expectedOf(cell).filter(index => index <= to)
  if (way === 'reverse') expected.reverse()
  expect(error?.code).toBe(isBad ? 'WAL_INVALID_ENTRY' : undefined)
  expect(seen).toEqual(isBad ? expected.slice(0, expected.indexOf(MIDDLE)) : expected)
}

interface View {
  /** Settles when the log closes. */
  running?: Promise<unknown>
  /** Resolves when the view has the entries up to this index. The default is `waitForProcessed()`. */
  reach?(index: number): Promise<unknown>
  /** Applies entries beside the run. */
  catchUp?(): Promise<unknown>
  close?(): unknown
}

interface Scene {
  stage: Stage
  wal: Wal<number>
  cell: Cell
  take(entry: Delivered<number>): void
}

function openModel({ wal, cell, take }: Scene) {
  const database = (HAS_SQLITE ? connectBuiltIn : connectWasm)(':memory:')
  database.exec('CREATE TABLE view (n)')
  const model = readModel(wal, 'view', { database, tables: ['view'], apply: take, onDelete() {}, ...scopeOf(cell) })
  return { model, close: () => database.close() }
}

/** Whatever keeps a position in the log. */
const VIEWS = {
  'run() of a consumer': ({ wal, cell, take }) => ({
    running: wal.consumer('view', scopeOf(cell)).run(entries => entries.forEach(take), limitOf(cell)),
  }),
  'a concurrent run()': ({ wal, cell, take }) => ({
    running: wal
      .consumer('view', scopeOf(cell))
      .run(entries => entries.forEach(take), { concurrency: 2, ...limitOf(cell) }),
  }),
  'project()': ({ wal, cell, take }) => {
    let position: string | null = null
    const running = project(wal, 'view', {
      ...scopeOf(cell),
      ...limitOf(cell),
      readPosition: () => position,
      apply(entries) {
        if (entries.previousPosition !== position) return false
        entries.forEach(take)
        position = entries.position
        return true
      },
    })
    return { running }
  },
  'catchUp() of a read model': scene => {
    const { model, close } = openModel(scene)
    return { reach: () => model.catchUp(), close }
  },
  'run() of a read model': scene => {
    const { model, close } = openModel(scene)
    return { running: model.run(), close }
  },
  'run() of a read model beside catchUp()': scene => {
    const { model, close } = openModel(scene)
    return { running: model.run(), catchUp: () => model.catchUp(), close }
  },
} satisfies Record<string, (scene: Scene) => View | Promise<View>>

async function checkView(name: keyof typeof VIEWS, cell: Cell): Promise<void> {
  const stage = createStage()
  const options = { ...stage.options, encoding: json<number>() }
  const wal = await openLog(stage.fs, { ...options, sync: 'never' })
  const seen: number[] = []

  if (cell.holes === 'erased') await fill(wal, cell)
  const view: View = await VIEWS[name]({ stage, wal, cell, take: ({ data }) => void seen.push(data) })
  const { reach = index => wal.waitForProcessed('view', index) } = view
  // The clock stands still, so a run that lingers after the first commit gets the other two as one chunk.
  const afterCommit = (index: number) => (index < MIDDLE ? reach(index) : index < LAST && view.catchUp?.())
  if (cell.holes !== 'erased') await settles('the writes', fill(wal, cell, afterCommit))
  const image = await settles(
    'the view',
    reach(LAST).then(() => stage.fs.crashImage({ seed: 0 })),
  )

  if (name === 'a concurrent run()') seen.sort((a, b) => a - b)
  expect(seen).toEqual(expectedOf(cell))
  await Promise.all([wal.close(), view.running])
  await view.close?.()

  // No stored position may be ahead of the log. That of a consumer is its checkpoint.
  await using survivor = await openLog(image, options)
  const position = /consumer|concurrent/.test(name) ? (survivor.consumers()[0]?.checkpointIndex ?? 0) : LAST
  expect(survivor.lastIndex).toBeGreaterThanOrEqual(position)
}

async function checkAggregate(cell: Cell): Promise<void> {
  const { fs, options } = createStage()
  await using wal = await openLog(fs, { ...options, encoding: json<number>() })
  const create = () => aggregates(wal, { initial: (): number[] => [], evolve: (seen, data) => [...seen, data] })
  const cached = create()
  await fill(wal, cell, index => index < LAST && cached.load(KEY))
  for (const states of [cached, create()])
    expect((await states.load(KEY)).state).toEqual(expectedOf({ ...cell, holes: 'unselected' }))
}

export function readConditionsSuite(tier: Tier): void {
  /** Only a reader without a limit merges commits, so each sample has such a cell. */
  const merging = CELLS.find(({ holes, chunkMaxEntries }) => holes === 'unselected' && chunkMaxEntries === undefined)!
  const cellsFor = (salt: string) => [...new Set([merging, ...sample(CELLS, tier, { quick: 2, long: Infinity }, salt)])]

  describe('a log with holes, whose commits two writers share', () => {
    it.for(product({ way: WAY_NAMES, ending: ENDINGS }))('a read by $way stops exactly at $ending', ({ way, ending }) =>
      checkEach(cellsFor(way + ending), cell => checkReader(way, ending, cell)),
    )

    it.for(namesOf(VIEWS))('%s gets each entry once, and is not ahead of the log after power loss', name =>
      checkEach(cellsFor(name), cell => checkView(name, cell)),
    )

    it('an aggregate folds each entry of its key once', () => checkEach(cellsFor('aggregate'), checkAggregate))
  })
}
