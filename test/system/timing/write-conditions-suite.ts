// Each way to write shares its commits with a second writer, on a log with holes, and the disk is copied at its success.
import { pipeline } from 'node:stream/promises'
import { from, lastValueFrom, toArray } from 'rxjs'
import { describe, expect, it } from 'vitest'
import { type Entry, json, type Wal } from '../../../src/index.js'
import { appendTo } from '../../../src/rxjs.js'
import { openLog } from '../../helpers/open-log.js'
import { waysToWrite } from '../../helpers/ways-to-write.js'
import { checkEach, namesOf, product, sample, type Tier } from './cells.js'
import { createStage, errorOf, type Stage, settles } from './stage.js'

const encoding = json<string>()
const OWN = ['own', 'own']
const producer = { id: 'source' }

/** The ways that promise an fsync also if the log has an interval between fsyncs. The others promise a commit. */
const SYNCING = /^(sync|waitForDurable|writable|atomicWritable|transform)\(/

const CELLS = product({
  sync: ['always', { intervalMs: 60_000 }],
  /** When the second writer appends, relative to the call. */
  rival: ['before', 'after', 'in each turn'],
  hasHoles: [false, true],
})

type Cell = (typeof CELLS)[number]

async function arrange({ fs, options }: Stage, { sync, hasHoles }: Cell): Promise<Wal<string>> {
  const wal = await openLog(fs, { ...options, encoding, sync })
  if (hasHoles) {
    await wal.appendBatch(['erased', 'erased'], { key: 'erased' })
    await wal.compact({ upTo: await wal.deleteKey('erased', 'deletion') })
  }
  return wal
}

function besideRival<T>(wal: Wal<string>, { rival }: Cell, call: () => Promise<T>): Promise<T> {
  const appendIf = (moment: Cell['rival']) => rival === moment && wal.submit('rival')
  appendIf('before')
  const called = call()
  appendIf('after')
  return settles('the call', called, () => appendIf('in each turn'))
}

async function expectStored(stage: Stage, wal: Wal<string>, cell: Cell, name: string, write: () => Promise<unknown>) {
  const kind = cell.sync === 'always' || SYNCING.test(name) ? 'crashImage' : 'killImage'
  const image = await besideRival(wal, cell, () => write().then(() => stage.fs[kind]({ seed: 0 })))
  await using survivor = await openLog(image, { ...stage.options, encoding })
  const entries = await survivor.replay().toArray()
  expect(entries.map(({ data }) => data).filter(data => data === 'own')).toEqual(OWN)
}

type Source = Iterable<string> | AsyncIterable<string>

/** The ways that skip what an earlier attempt has stored. */
const RERUNS = {
  'writable()': (wal, source) => pipeline(source, wal.writable({ producer })),
  'transform()': (wal, source) => pipeline(source, wal.transform({ producer }).resume()),
  'appendTo()': (wal, source) => lastValueFrom(from(source).pipe(appendTo(wal, { producer }), toArray())),
} satisfies Record<string, (wal: Wal<string>, source: Source) => Promise<unknown>>

/** The ways that read their entries back, from commits that also have those of others. */
const EMITTERS = {
  'transform()': (wal, values) => {
    const stream = wal.transform()
    for (const value of values) stream.write(value)
    return stream.end().toArray()
  },
  'appendTo()': (wal, values) => lastValueFrom(from(values).pipe(appendTo(wal), toArray())),
} satisfies Record<string, (wal: Wal<string>, values: string[]) => Promise<Entry<string>[]>>

export function writeConditionsSuite(tier: Tier): void {
  /** Each sample has both sync policies. */
  function checkSample(salt: string, check: (stage: Stage, wal: Wal<string>, cell: Cell) => Promise<void>) {
    const halves = [true, false].map(isAlways => CELLS.filter(({ sync }) => (sync === 'always') === isAlways))
    const cells = halves.flatMap((half, at) => sample(half, tier, { quick: 1, long: Infinity }, salt + at))
    return checkEach(cells, async cell => {
      const stage = createStage()
      await using wal = await arrange(stage, cell)
      await check(stage, wal, cell)
    })
  }

  describe('a write beside a second writer', () => {
    it.for(waysToWrite('file'))('%s survives a crash in the instant of its success', ([name, write]) =>
      checkSample(name, (stage, wal, cell) => expectStored(stage, wal, cell, name, () => write(wal, 'own'))),
    )

    it.for(product({ name: namesOf(RERUNS), count: [1, 2] }))(
      'a rerun of $name vouches for the $count chunks that it skips',
      ({ name, count }) =>
        checkSample(name + count, async (stage, wal, cell) => {
          async function* broken() {
            yield* OWN.slice(0, count)
            await stage.disk.idle()
            throw new Error('connection reset')
          }
          await settles('the first attempt', errorOf(RERUNS[name](wal, broken())))
          await expectStored(stage, wal, cell, name, () => RERUNS[name](wal, OWN))
        }),
    )

    it.for(namesOf(EMITTERS))('%s emits exactly its own entries', name =>
      checkSample(name, async (_stage, wal, cell) => {
        const values = Array.from({ length: 40 }, (_, at) => `own ${at}`)
        const emitted = await besideRival(wal, cell, () => EMITTERS[name](wal, values))
        expect(emitted.map(({ data }) => data)).toEqual(values)
      }),
    )

    it.for(CELLS.filter(({ sync, hasHoles }) => sync === 'always' && !hasHoles))(
      'transform() stops its source if nobody reads, and the other appends $rival',
      async cell => {
        const stage = createStage()
        await using wal = await arrange(stage, cell)
        const stream = wal.transform()
        let written = 0
        for (; written < 200 && !stream.writableNeedDrain; written++)
          await besideRival(wal, cell, async () => stream.write('own') && wal.sync())
        const emitted = await stream.end().toArray()
        expect(written).toBeLessThan(200)
        expect(emitted).toHaveLength(written)
      },
    )
  })
}
