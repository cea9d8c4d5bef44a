/* A schema runs inside acceptNumbered(). Whatever it does there must end as it does for a line that is written alone. */
import { finished, pipeline } from 'node:stream/promises'
import { expect, test } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { json, type Wal, type WalWritable } from '../../../src/index.js'
import { openLog } from '../../helpers/open-log.js'

const LINES = ['1\n', '2\n', '3\n', '4\n', '5\n', '6\n']
const OPTIONS = { input: 'lines', producer: { id: 'p' }, highWaterMark: 1 } as const
const EXTRA = 100

const ignore = () => undefined
/** Changes the producers, and not the last index. */
const storeSequence = (wal: Wal<number>) => wal.appendBatch([], { producer: { id: 'q', sequence: 1 } })

function reject(): never {
  throw new Error('rejected')
}

/** The schema calls `action` for the fourth line. */
async function openWith(action: () => void, fileSystem = new SimulatedFileSystem()) {
  const seen: unknown[] = []
  function validate(value: unknown) {
    seen.push(value)
    if (value === 4 && seen.indexOf(4) === seen.length - 1) action()
    return {}
  }
  const schema = { '~standard': { version: 1, vendor: 'test', validate } }
  return { wal: await openLog(fileSystem, { encoding: json<number>({ schema } as never) }), seen }
}

const ACTIONS: Record<string, (wal: Wal<number>) => unknown> = {
  throws: reject,
  appends: wal => wal.append(EXTRA),
  'appends with another producer': wal => wal.append(EXTRA, { producer: { id: 'q', sequence: 1 } }),
  "appends with the stream's producer": wal => wal.append(EXTRA, { producer: { id: 'p', sequence: 9 } }).catch(ignore),
  'appends and throws': wal => {
    void wal.append(EXTRA)
    reject()
  },
  'stores a sequence': storeSequence,
  rotates: wal => wal.rotate(),
  'closes the log': wal => wal.close(),
}

test.each(Object.entries(ACTIONS))('a schema that %s has the same effect in a run of lines', async (_, action) => {
  async function store(chunks: string[]) {
    const fileSystem = new SimulatedFileSystem()
    const { wal, seen } = await openWith(() => void action(wal), fileSystem)
    const sink = wal.writable(OPTIONS)
    const error = await pipeline(chunks, sink).catch(({ code, line }) => ({ code, line }))
    const report = await sink.settled()
    await wal.close()

    await using reopened = await openLog(fileSystem, { encoding: json<number>() })
    const entries = (await reopened.replay().toArray()).map(({ data }) => data)
    const starts = reopened.segments().map(({ firstIndex }) => firstIndex)
    return { error, report, seen, entries, starts, producers: await reopened.producers() }
  }
  expect(await store([LINES.join('')])).toEqual(await store(LINES))
})

test('a truncation resets the producer after its schema has stored a sequence and thrown', async () => {
  const opened = await openWith(() => {
    void storeSequence(opened.wal)
    reject()
  })
  await using wal: Wal<number> = opened.wal
  await expect(pipeline([LINES.join('')], wal.writable(OPTIONS))).rejects.toMatchObject({ line: 4 })
  await wal.sync()
  expect(await wal.lastSequence('q')).toBe(1n)

  await wal.truncateAfter(1)
  await pipeline([LINES.join('')], wal.writable(OPTIONS))
  expect((await wal.replay().toArray()).map(({ data }) => data)).toEqual([1, 2, 3, 4, 5, 6])
})

test('each line is stored once if the schema replaces its stream', async () => {
  let second: WalWritable
  const opened = await openWith(() => {
    first.destroy()
    second = wal.writable(OPTIONS)
    second.end(LINES.join(''))
  })
  await using wal: Wal<number> = opened.wal
  const first: WalWritable = wal.writable(OPTIONS)
  await pipeline([LINES.join('')], first).catch(ignore)
  await finished(second!)
  expect((await wal.replay().toArray()).map(({ data }) => data)).toEqual([1, 2, 3, 4, 5, 6])
})
