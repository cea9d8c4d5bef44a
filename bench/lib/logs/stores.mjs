// One interface for the logs that run in Node.js. Offsets start at 0, and write() resolves once its records are synced.
// rocksdb-js and Hypercore do not sync an append. fdatasync() on their log file is far cheaper than the flush() that they offer.
import * as fs from 'node:fs'
import { join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { promisify } from 'node:util'
import { times } from '../data.mjs'
import { importBuild } from '../stores.mjs'

const READS_IN_FLIGHT = 256
const fdatasync = promisify(fs.fdatasync)
const descriptors = new Map()

export const parse = bytes => JSON.parse(bytes.toString())

function syncFile(path) {
  if (!descriptors.has(path)) descriptors.set(path, fs.openSync(path))
  return fdatasync(descriptors.get(path))
}

/** Loading is a step of its own, so that the time of a first pass can leave it out. */
export const libraries = {
  'walrus-wal': root => importBuild(root),
  'rocksdb-js': () => import('@harperfast/rocksdb-js'),
  Hypercore: () => import('hypercore'),
  'async-append-only-log': () => import('async-append-only-log'),
}

/** With `isJson`, write() still takes bytes, but replay() delivers parsed values. Only the first two logs support it. */
export const logStores = {
  async 'walrus-wal'(directory, { openWal, json }, { isJson }) {
    const wal = await openWal(directory, isJson ? { encoding: json() } : {})
    return {
      append: record => wal.append(record),
      write: records => wal.appendBatch(isJson ? records.map(parse) : records),
      pipe: batches => pipeline(batches, wal.writable({ input: 'batch' })),
      async replay(visit) {
        for await (const chunk of wal.replay().chunks()) for (const { data } of chunk) visit(data)
      },
      async replayEntries(visit) {
        for await (const { data } of wal.replay()) visit(data)
      },
      get: offset => wal.getSync(offset + 1).data,
      close: () => wal.close(),
    }
  },

  async 'rocksdb-js'(directory, { RocksDatabase }, { isJson }) {
    const db = RocksDatabase.open(directory, { disableWAL: true, transactionLogMaxSize: 2 ** 30 })
    const log = db.useLog('log')
    const path = join(log.path, '1.txnlog')
    return {
      write(records) {
        db.transactionSync(({ id }) => {
          for (const record of records) log.addEntry(record, id)
        })
        return syncFile(path)
      },
      replay(visit) {
        for (const { data } of log.query({ start: 0, readUncommitted: true })) visit(isJson ? parse(data) : data)
      },
      close() {
        if (fs.existsSync(join(log.path, '2.txnlog')))
          throw new Error('A second file was not synced. Use fewer rounds.')
        db.close()
      },
    }
  },

  async Hypercore(directory, { default: Hypercore }) {
    const core = new Hypercore(directory)
    await core.ready()
    return {
      async write(records) {
        await core.append(records)
        const newest = fs.readdirSync(join(directory, 'db')).findLast(name => name.endsWith('.log'))
        await syncFile(join(directory, 'db', newest))
      },
      /** A whole replay takes many rounds, so it can stop early. */
      async replay(visit, isOver) {
        for (let first = 0; first < core.length && !isOver(); first += READS_IN_FLIGHT) {
          const reads = times(Math.min(READS_IN_FLIGHT, core.length - first), i => core.get(first + i))
          for (const data of await Promise.all(reads)) visit(data)
        }
      },
      get: offset => core.get(offset),
      close: () => core.close(),
    }
  },

  async 'async-append-only-log'(directory, { default: open }) {
    const log = open(join(directory, 'log'), { writeTimeout: 1 })
    const [append, drained] = [promisify(log.append), () => new Promise(resolve => log.onDrain(resolve))]
    const scan = (options, write) => new Promise(end => log.stream(options).pipe({ paused: false, write, end }))
    await drained()
    const positions = []
    return {
      // It addresses a record by its position in the file. The scan also fills its cache, so get() answers synchronously.
      prepareGets: () => scan({ values: false }, position => positions.push(position)),
      write: records => append(records).then(drained),
      replay: visit => scan({ offsets: false }, visit),
      get(offset) {
        let cached
        log.get(positions[offset], (_, data) => (cached = data))
        return cached
      },
      close: promisify(log.close),
    }
  },
}
