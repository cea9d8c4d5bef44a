import { pipeline } from 'node:stream/promises'
import { describe, expect, test } from 'vitest'
import { type Entry, isDeletion, lines, type Wal } from '../../src/index.js'
import { openLog } from '../helpers/open-log.js'
import { walError } from '../helpers/waiting.js'

const sources = {
  'readable()': (wal: Wal<string>, from: number) => wal.readable({ from, live: false }),
  'an NDJSON export': (wal: Wal<string>, from: number) =>
    wal.readable({ from, live: false, as: 'ndjson' }).pipe(lines({ as: 'json' })),
}

async function* repeatDeletions(entries: AsyncIterable<Entry<string>>) {
  for await (const entry of entries) {
    if (entry.firstVersion === undefined) yield entry
    else yield { ...entry, deletes: isDeletion(entry) ? 'key' : 'earlier' }
  }
}

async function payloads(wal: Wal<string>): Promise<string[]> {
  return (await wal.replay().toArray()).map(({ data }) => data)
}

describe.each(Object.entries(sources))('piping %s into another log', (_, read) => {
  test('stops at the first deletion, and does not pass it to onInvalid', async () => {
    await using source = await openLog()
    await using target = await openLog()
    await source.append('address', { key: 'person' })
    await source.deleteKey('person', 'erased')
    await source.append('later')

    const invalid: unknown[] = []
    const sink = target.writable({ input: 'entry', onInvalid: error => invalid.push(error) })
    const error = await walError(pipeline(read(source, 1), sink), 'WAL_INVALID_OPTION')
    expect(error.message).toMatch(/^Record 2: .*firstVersion/)
    expect([invalid, await payloads(target)]).toEqual([[], ['address']])
  })

  test('erases a reused key in the target although compact() has erased its deletion in the source', async () => {
    await using source = await openLog()
    await using target = await openLog()
    const copyFrom = (index: number) =>
      pipeline(read(source, index), repeatDeletions, target.writable({ input: 'entry' }))
    for (const key of ['gone', 'reused', 'kept']) await source.append(`address of ${key}`, { key })
    await copyFrom(1)

    await source.deleteKey('gone', 'deletion of gone')
    await source.deleteKey('reused', 'deletion of reused')
    await source.appendBatch(['first', 'second'], { key: 'reused' })
    await source.compact()
    const survivors = ['address of kept', 'deletion of gone', 'first', 'second']
    expect(await payloads(source)).toEqual(survivors)

    await copyFrom(4)
    await target.compact()
    expect(await payloads(target)).toEqual(survivors)
  })
})
