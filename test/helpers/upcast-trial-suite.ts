import { pipeline } from 'node:stream/promises'
import { expect, it } from 'vitest'
import { z } from 'zod'
import { type Encoding, type EntryMetadata, json, type Wal } from '../../src/index.js'

type Log = Wal<unknown>
type Write = [name: string, write: (wal: Log) => Promise<unknown>]

const schema = z.object({ cents: z.string().transform(Number) })
const data = { cents: '150' }
const line = `${JSON.stringify(data)}\n`
const metadata = { key: 'a', headers: { type: 'paid' }, timestamp: 5, term: 3, expectedVersion: 0 }
const producer = { id: 'p' }

export const WRITES: Write[] = [
  ['append()', wal => wal.append(data)],
  ['append() with metadata', wal => wal.append(data, metadata)],
  ['appendEntries()', wal => wal.appendEntries([{ data }, { data, ...metadata }])],
  ['a stream', wal => pipeline([data], wal.writable())],
  ['a stream with a key', wal => pipeline([data], wal.writable({ key: 'a' }))],
  ['a stream of entries', wal => pipeline([{ data, ...metadata }], wal.writable({ input: 'entry' }))],
  ['a producer', wal => pipeline([data], wal.writable({ producer }))],
  ['lines', wal => pipeline([line], wal.writable({ input: 'lines', as: 'json', key: 'a', onInvalid() {} }))],
  ['atomicWritable()', wal => pipeline([data, data], wal.atomicWritable({ idempotencyKey: 'a' }))],
]

const byId = { uniqueBy: () => 'a' }

/** A shared log has none of these, or cannot know the indexes of a stream's later chunks. */
export const WRITES_OF_ONE_WRITER: Write[] = [
  ['lines of a producer', wal => pipeline([line.repeat(3)], wal.writable({ input: 'lines', as: 'json', producer }))],
  ['uniqueBy', wal => pipeline([data], wal.writable(byId))],
  [
    'a correction',
    async wal => {
      const options = { ...byId, newestBy: (row: unknown) => (row as typeof data).cents }
      // In two streams, so that JetStream has to fetch the first row.
      for (const row of [{ cents: '100' }, data]) await pipeline([row], wal.writable(options))
    },
  ],
  [
    'a transaction',
    wal => {
      const transaction = wal.transaction()
      transaction.append(data)
      transaction.append(data, metadata)
      return transaction.commit()
    },
  ],
]

const fieldsOf = ({ index, term, key, version, headers, transactionId, timestamp }: EntryMetadata) => ({
  ...{ index, term, key, version, headers, isInTransaction: transactionId !== undefined },
  hasOwnTime: timestamp === metadata.timestamp,
})

/** `open` returns a new log, and closes it when the test ends. */
export function upcastTrialSuite(writes: Write[], open: (encoding: Encoding<unknown>) => Promise<Log>): void {
  it.each(writes)('tries the upcast with the metadata that readers get, for %s', async (_, write) => {
    const tried: unknown[] = []
    function upcast(stored: unknown, entry: EntryMetadata) {
      tried.push(fieldsOf(entry))
      return stored
    }
    const wal = await open(json<unknown>({ schema, upcast }))
    await write(wal)
    const triedByWrite = [...tried]

    const entries = await wal.replay().toArray()
    expect(entries.at(-1)!.data).toEqual({ cents: 150 })
    expect(triedByWrite).toEqual(expect.arrayContaining(entries.map(fieldsOf)))
  })

  it.each(writes)('stores no entry that the upcast cannot read, for %s', async (_, write) => {
    const probe = await open(json<unknown>({ schema }))
    await write(probe)
    const last = (await probe.replay().toArray()).at(-1)!

    const upcast = (stored: unknown, { index, key }: EntryMetadata) =>
      index === last.index && key === last.key ? schema.parse(stored) : stored
    const wal = await open(json<unknown>({ schema, upcast }))
    await expect(write(wal)).rejects.toMatchObject({ code: 'WAL_INVALID_OPTION' })
    expect((await wal.replay().toArray()).length).toBeLessThan(last.index)
  })
}
