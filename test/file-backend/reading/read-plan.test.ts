import { once } from 'node:events'
import { expect, it, vi } from 'vitest'
import { internalsOf } from '../../../src/common/internals.js'
import { sizes } from '../../../src/common/tuning.js'
import type { FileCursor } from '../../../src/file-backend/reading/file-cursor.js'
import type { ReadPlan } from '../../../src/file-backend/reading/read-plan.js'
import { bytes, type Encoding, json, type Wal } from '../../../src/index.js'
import { scanLog } from '../../../src/rxjs.js'
import { openLog } from '../../helpers/open-log.js'

type Row = [
  name: string,
  read: (wal: Wal<unknown>) => unknown,
  plan: Partial<ReadPlan>,
  encoding?: Encoding<string, unknown>,
]

const forms = (form: ReadPlan['form'], cachedForm = form) => ({ form, cachedForm })
const REPLAY = { source: 'scan', chunks: 'usual', targetBytes: sizes.windowBytes, reusesBuffers: true } as const
const TAIL = { ...REPLAY, targetBytes: sizes.liveWindowBytes, reusesBuffers: false }
const [TEXTS, REFS, BY_PREFIX] = [forms('materializeTexts'), forms('materializeRefs'), forms('materializeByPrefix')]
const BUFFERS = forms('materializeForReaders')
const [keyPrefix, chunkMaxBytes] = ['k', 512 << 10]
const view = { initial: () => 0, evolve: (count: number) => count + 1 }

it.each<Row>([
  ['replay()', wal => wal.replay().next(), { ...REPLAY, ...TEXTS }],
  ['replay() of bytes', wal => wal.replay().next(), { ...REPLAY, ...BUFFERS, reusesBuffers: false }, bytes()],
  ['replay() with filterMetadata', wal => wal.replay({ filterMetadata: () => true }).next(), { ...REPLAY, ...BUFFERS }],
  ['replay() of a prefix', wal => wal.replay({ keyPrefix }).next(), { ...REPLAY, ...BY_PREFIX, source: 'prefix' }],
  ['sized chunks of a prefix', wal => wal.replay({ keyPrefix, chunkMaxBytes }).next(), { ...REPLAY, ...BY_PREFIX }],
  ['tail()', wal => wal.tail({ from: 1 }).next(), { ...TAIL, ...TEXTS }],
  ['tail() of bytes', wal => wal.tail({ from: 1 }).next(), { ...TAIL, ...BUFFERS, chunks: 'rationed' }, bytes()],
  ['tail() of a prefix', wal => wal.tail({ from: 1, keyPrefix }).next(), { ...TAIL, ...BY_PREFIX }],
  [
    'a sized tail()',
    wal => wal.tail({ from: 1, chunkMaxBytes }).next(),
    { chunks: 'filled', targetBytes: chunkMaxBytes },
  ],
  ['readable()', wal => once(wal.readable(), 'data'), { ...TAIL, ...TEXTS }],
  ['an export as NDJSON', wal => wal.readable({ as: 'ndjson', live: false }).toArray(), { ...REPLAY, ...REFS }],
  ["a consumer's chunks()", wal => wal.consumer('c').chunks().next(), { ...TAIL, ...TEXTS }],
  ["a consumer's run()", wal => new Promise(resolve => wal.consumer('c').run(resolve)), { ...TAIL, ...REFS }],
  ['a view', wal => new Promise(resolve => scanLog(wal, 'v', view).subscribe(resolve)), { ...TAIL, ...TEXTS }],
])('plans %s', async (_, read, plan, encoding = json<string>()) => {
  await using wal = await openLog(undefined, { encoding })
  await wal.append('a', { key: 'k' })
  const cursor = vi.spyOn(internalsOf(wal)!.log, 'cursor')
  await read(wal as Wal<unknown>)
  expect((cursor.mock.results.at(-1)!.value as FileCursor<unknown>).plan).toMatchObject(plan)
})
