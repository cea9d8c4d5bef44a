import type { LogBackend } from '../../src/common/backend/log.js'
import { internalsOf } from '../../src/common/internals.js'
import type { Encoding } from '../../src/common/types/entries.js'
import type { Wal } from '../../src/common/types/log.js'
import type { WalOptions } from '../../src/common/types/opening.js'
import { repairWal } from '../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { bytes, json, text, type WalError } from '../../src/index.js'
import { directory, openLog } from '../helpers/open-log.js'

export interface GoldenLog {
  name: string
  encoding: Encoding<never, unknown>
  write: (fs: SimulatedFileSystem) => Promise<SimulatedFileSystem>
}

type AnyWal = Wal<unknown, unknown>

function open(fs: SimulatedFileSystem, encoding: unknown, options: WalOptions = {}): Promise<AnyWal> {
  return openLog(fs, { dsync: false, reserveBytes: 0, ...options, encoding: encoding as Encoding<unknown, unknown> })
}

async function inTransaction(wal: AnyWal, ...data: unknown[]): Promise<void> {
  const transaction = wal.transaction()
  for (const [i, one] of data.entries()) transaction.append(one, { timestamp: 5000 + i })
  await transaction.commit()
}

/** Writes batches, a transaction, terms, an empty entry and a fractional timestamp into two segments. */
async function fill(wal: AnyWal, data: (n: number) => unknown): Promise<void> {
  await wal.append(data(1), { term: 1, timestamp: 1000.5 })
  await wal.appendBatch([data(2), data(3), data(4)], { term: 2, timestamp: 2000 })
  await wal.rotate()
  await wal.appendEntries([
    { data: data(5), term: 3, timestamp: 500 },
    { data: data(6), timestamp: 4000 },
  ])
  await inTransaction(wal, data(7), data(8))
}

const textOf = (n: number) => (n === 6 ? '' : `Eintrag № ${n}\n${'x'.repeat(n)}`)
const jsonOf = (n: number) => ({ n, nested: { list: [1, 'two', null], ratio: 0.1 }, text: 'ä\u2028"\\' })

/** A log that was written once and shut down cleanly. */
function closed(name: string, encoding: unknown, data: (n: number) => unknown, options: WalOptions = {}): GoldenLog {
  const write = async (fs: SimulatedFileSystem) => {
    const wal = await open(fs, encoding, options)
    await fill(wal, data)
    await wal.close()
    return fs
  }
  return { name, encoding: encoding as GoldenLog['encoding'], write }
}

/** A log with several epochs: reset, truncated at both ends, killed and recovered. */
const withHistory: GoldenLog = {
  name: 'binary-history',
  encoding: text(),
  async write(fs) {
    const wal = await open(fs, text(), { startIndex: 100 })
    await fill(wal, textOf)
    await wal.reset(1000)
    await fill(wal, textOf)
    await wal.truncateAfter(1006)
    await wal.append('after the cut', { term: 9, timestamp: 9000 })
    await wal.truncateBefore(1003)
    const killed = fs.kill()
    const again = await open(killed, text())
    await again.append('after the kill', { timestamp: 9001 })
    await again.close()
    return killed
  },
}

/** A log with a torn last commit. */
const killed: GoldenLog = {
  name: 'binary-killed',
  encoding: text(),
  async write(fs) {
    const wal = await open(fs, text())
    await fill(wal, textOf)
    await wal.append('never whole', { timestamp: 9000 })
    const left = fs.kill()
    left.remove(`${directory}/watermark`)
    const newest = wal.segments().at(-1)!
    left.place(newest.path, left.contents(newest.path).subarray(0, newest.bytes - 5))
    return left
  },
}

/** A log that was salvaged after losing a segment. */
const salvaged: GoldenLog = {
  name: 'binary-gap',
  encoding: text(),
  async write(fs) {
    const wal = await open(fs, text())
    for (let segment = 0; segment < 3; segment++) {
      await wal.append(`segment ${segment}`, { timestamp: 1000 * segment })
      await wal.rotate()
    }
    await wal.close()
    fs.remove(wal.segments()[1]!.path)
    await repairWal(directory, { strategy: 'salvage', dryRun: false, output: '/repaired', fileSystem: fs })
    const moved = new SimulatedFileSystem()
    await moved.createDirectory(directory)
    for (const name of await fs.list('/repaired')) moved.place(`${directory}/${name}`, fs.contents(`/repaired/${name}`))
    return moved
  },
}

/** A log that was reopened several times, so that it has epoch records. */
function reopened(name: string, options: WalOptions): GoldenLog {
  const write = async (fs: SimulatedFileSystem) => {
    for (let opening = 1; opening <= 4; opening++) {
      const wal = await open(fs, text(), options)
      await wal.append(`opening ${opening}`, { timestamp: 1000 * opening })
      if (opening === 2) await wal.rotate()
      await wal.close()
    }
    return fs
  }
  return { name, encoding: text(), write }
}

export const goldenLogs: readonly GoldenLog[] = [
  closed('binary-bytes', bytes(), n => (n === 6 ? new Uint8Array() : Buffer.from([0, 255, n, 10, 13]))),
  closed('binary-text', text(), textOf),
  closed('binary-json', json(), jsonOf),
  closed('ndjson-bytes', bytes(), n => (n === 6 ? new Uint8Array() : Buffer.from([0, 255, n, 10, 13])), {
    format: 'ndjson',
  }),
  closed('ndjson-json', json(), jsonOf, { format: 'ndjson' }),
  withHistory,
  killed,
  salvaged,
  reopened('binary-openings', {}),
  reopened('ndjson-openings', { format: 'ndjson' }),
  closed('ndjson-text', text(), textOf, { format: 'ndjson' }),
  withKeys('binary-keys', {}),
  withKeys('ndjson-keys', { format: 'ndjson' }),
  withDeletions('binary-deletions', {}),
  withDeletions('ndjson-deletions', { format: 'ndjson' }),
  // The key tables of the logs above have an earlier hash, and are rebuilt.
  withDeletions('binary-key-tables', {}),
  withProducerRecords('binary-producers', {}),
  withProducerRecords('ndjson-producers', { format: 'ndjson' }),
  withStubs(),
  withHeaders('binary-headers', {}),
  withHeaders('ndjson-headers', { format: 'ndjson' }),
  truncatedBackup(),
]

/** A backup whose manifest has every optional field. Its end at truncation is 3. */
function truncatedBackup(): GoldenLog {
  const write = async (fs: SimulatedFileSystem) => {
    await using wal = await openLog(fs, { directory: '/source', reserveBytes: 0 })
    await wal.append('truncated')
    await wal.append('erased', { key: 'a' })
    await wal.append('snapshot', { key: 'a', deletes: 'earlier' })
    await wal.truncateBefore(2)
    await wal.append('later')
    await wal.compact()
    await wal.backup(directory)
    return fs
  }
  return { name: 'binary-truncated', encoding: text(), write }
}

/** A log with headers from every write method. */
function withHeaders(name: string, options: WalOptions): GoldenLog {
  const write = async (fs: SimulatedFileSystem) => {
    const wal = await open(fs, json(), options)
    await wal.append({ n: 1 }, { timestamp: 1000, headers: { source: 'table', offset: '17' } })
    await wal.append({ n: 2 }, { timestamp: 2000 })
    await wal.appendBatch([{ n: 3 }, { n: 4 }], { timestamp: 3000, headers: { 'ä"\\': '№ }\n\u2028', '': '' } })
    await wal.rotate()
    const transaction = wal.transaction()
    transaction.append({ n: 5 }, { timestamp: 5000, headers: { of: 'a transaction' } })
    transaction.append({ n: 6 }, { timestamp: 6000 })
    await transaction.commit()
    await wal.close()
    return fs
  }
  return { name, encoding: json() as GoldenLog['encoding'], write }
}

/** A log with keys, key tables, and a producer that exists only in the snapshots. */
function withKeys(name: string, options: WalOptions): GoldenLog {
  const write = async (fs: SimulatedFileSystem) => {
    await using wal = await open(fs, json(), { ...options, rotation: { maxEntries: 2 } })
    await wal.append(1, { key: 'a', producer: { id: 'idle', sequence: 2n ** 64n - 1n } })
    await wal.appendBatch([2, 3], { key: 'ä"', headers: { h: '1' }, producer: { id: 'busy', sequence: 7 } })
    await wal.append(4, { key: 'a', producer: { id: 'busy', sequence: 9 } })
    await wal.truncateBefore(2)
    return fs
  }
  return { name, encoding: json() as GoldenLog['encoding'], write }
}

/** A log with a deleted key and a partly deleted one, in a key table and in the active segment. */
function withDeletions(name: string, options: WalOptions): GoldenLog {
  const write = async (fs: SimulatedFileSystem) => {
    await using wal = await open(fs, json(), { ...options, rotation: { maxEntries: 3 } })
    await wal.append(1, { key: 'a' })
    await wal.append(2, { key: 'b' })
    await wal.deleteKey('a', 3, { headers: { h: '1' }, producer: { id: 'p', sequence: 1 } })
    await wal.append(4, { key: 'b', deletes: 'earlier' })
    return fs
  }
  return { name, encoding: json() as GoldenLog['encoding'], write }
}

/** A compacted log, with stubs that keep a producer, a transaction id and a superseded deletion. */
function withStubs(): GoldenLog {
  const write = async (fs: SimulatedFileSystem) => {
    await using wal = await open(fs, json())
    await wal.append('erased', { key: 'a', headers: { h: '1' }, producer: { id: 'source', sequence: 7 } })
    const transaction = wal.transaction()
    transaction.append('erased', { key: 'a' })
    transaction.append('kept', { key: 'b' })
    await transaction.commit()
    await wal.deleteKey('a', 'superseded')
    await wal.append('kept', { key: 'a' })
    await wal.compact()
    return fs
  }
  return { name: 'binary-erased', encoding: json() as GoldenLog['encoding'], write }
}

/** A log with every kind of producer state, in a segment without a snapshot. */
function withProducerRecords(name: string, options: WalOptions): GoldenLog {
  const write = async (fs: SimulatedFileSystem) => {
    await using wal = await open(fs, json(), options)
    const log = internalsOf(wal)!.log as LogBackend<unknown, unknown>
    await wal.appendBatch([], { producer: { id: 'quiet ä"', sequence: 2n ** 64n - 1n } })
    await wal.append(1, { key: 'a', producer: { id: 'deleted', sequence: 1 } })
    await log.appendBatch([{ data: 2 }], { producer: { id: 'numbered', sequence: 1, checksum: 456 } })
    await log.appendBatch([{ data: 3 }], { producer: { id: 'explicit', sequence: 5, batchChecksum: 789 } })
    await wal.deleteProducer('deleted')
    return fs
  }
  return { name, encoding: json() as GoldenLog['encoding'], write }
}

/** Describes the content of a log as JSON. */
export async function describeLog(fs: SimulatedFileSystem, encoding: GoldenLog['encoding']): Promise<unknown> {
  const wal = await open(fs, encoding)
  const entries: unknown[] = []
  for await (const { data, ...entry } of wal.replay({ skipGaps: true })) entries.push({ ...entry, data: plain(data) })
  const { clean, discardedFromIndex, copiedEntries } = wal.recoveryReport
  const unreadable: string[] = []
  for (let index = wal.firstIndex; index <= wal.lastIndex; index++)
    await wal.get(index).catch((error: WalError) => unreadable.push(`${index}: ${error.code} ${error.kind}`))
  const segments = wal.segments().map(({ firstIndex, lastIndex, sealed }) => ({ firstIndex, lastIndex, sealed }))
  const { firstIndex, lastIndex } = wal
  const producers = (await wal.producers()).map(({ id, sequence }) => `${id}: ${sequence}`)
  const versions: string[] = []
  for await (const key of wal.keys()) versions.push(`${key}: ${await wal.version(key)}`)
  await wal.close()
  const recovery = { clean, discardedFromIndex: discardedFromIndex ?? null, copiedEntries }
  return {
    firstIndex,
    lastIndex,
    recovery,
    segments,
    unreadable,
    entries,
    ...(versions.length > 0 && { versions, producers }),
  }
}

function plain(data: unknown): unknown {
  return Buffer.isBuffer(data) ? { base64: data.toString('base64') } : data
}
