// A thin volume whose pool is full makes a real kernel fail an fsync, drop the pages, and let the next fsync succeed.
import { DatabaseSync } from 'node:sqlite'
import { pipeline } from 'node:stream/promises'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { health, json, openWal, readModel, type Wal, type WalOptions } from '../../../src/index.js'
import { Mount, pause } from '../../helpers/kernel/fixtures.js'
import { requireRoot } from '../../helpers/machine.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { IS_SOAK } from '../../helpers/tier.js'

const ROUNDS = Array.from({ length: 100 }, (_, round) => round)
const PATIENCE = { timeout: 60_000 }
const logger = { debug() {}, info() {}, warn() {}, error() {} }

function temporary(mount: Mount): Mount {
  onTestFinished(() => mount.remove())
  return mount
}

function createVolume() {
  requireRoot('mkfs.ext4', 'mount', 'fallocate', 'fstrim')
  const pool = temporary(Mount.memory('34m'))
  return { pool, volume: temporary(Mount.thin(pool)) }
}

async function open(parent: string, options: WalOptions): Promise<Wal<string>> {
  const wal = await openWal(`${parent}/log`, { ...options, encoding: json<string>(), logger })
  onTestFinished(() => wal.close())
  return wal
}

async function* slowRequest() {
  for (let count = 0; count < 4; count++) {
    await pause(10 * Math.random())
    yield 'x'.repeat(2000)
  }
}

function openView(wal: Wal<string>, { path }: Mount) {
  const database = new DatabaseSync(`${path}/view.db`)
  onTestFinished(() => database.close())
  database.exec('PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; CREATE TABLE IF NOT EXISTS lines (text)')
  const insert = database.prepare('INSERT INTO lines VALUES (?)')
  const model = readModel(wal, 'view', { database, tables: ['lines'], apply: ({ data }) => insert.run(data) })
  return { model, rows: () => database.prepare('SELECT text FROM lines').all() }
}

describe.runIf(IS_SOAK)('a thin volume that runs full', { timeout: 180_000 }, () => {
  it.each(ROUNDS)('keeps every request that was piped into a log with a sync interval, round %i', async round => {
    const { pool, volume } = createVolume()
    const wal = await open(volume.path, { sync: { intervalMs: 5 } })
    const free = pool.fill((400 + 12 * round) << 10)

    let acknowledged = 0
    const client = async () => {
      for (;;) {
        const sink = wal.writable()
        await pipeline(slowRequest, sink)
        acknowledged = Math.max(acknowledged, sink.lastIndex!)
      }
    }
    await Promise.allSettled(Array.from({ length: 8 }, client))
    expect(wal.status).toBe('failed')
    await wal.close()

    free()
    await volume.unmount()
    volume.mount()
    const reopened = await open(volume.path, {})
    expect((await reopened.replay().toArray()).length).toBeGreaterThanOrEqual(acknowledged)
  })

  it.each([false, true])('loses no entry of a read model whose sync has failed (beside a query: %s)', async queries => {
    const { pool, volume } = createVolume()
    const retention = { holdForConsumers: ['view'], deleteConsumed: true }
    const wal = await open(tempDirectory('log'), { segmentMaxBytes: 16_384, retention })
    const appendHundred = async () => {
      for (let count = 0; count < 10; count++) await wal.appendBatch(Array(10).fill('x'.repeat(1000)))
    }
    const stop = new AbortController()
    const running = openView(wal, volume).model.run({ signal: stop.signal })
    await appendHundred()
    await vi.waitUntil(() => wal.firstIndex > 80, PATIENCE)

    const report = new DatabaseSync(`${volume.path}/view.db`)
    if (queries) report.exec('BEGIN; SELECT * FROM lines')
    const reports = (text: string) => vi.waitUntil(() => health(wal).reasons.join().includes(text), PATIENCE)
    volume.trim()
    const free = pool.fill()
    await appendHundred()
    // Beside the query, SQLite copies some pages to the main file without a sync. The next failure drops them.
    if (queries) await reports('earlier sync has failed')
    report.close()
    await reports('I/O error')
    if (queries) await pause(7000) // The first retry can already fail at the -wal file.
    free()
    await appendHundred()
    await vi.waitUntil(() => wal.firstIndex > 280, PATIENCE)
    stop.abort()
    await running

    const { model, rows } = openView(wal, temporary(volume.copy()))
    await model.catchUp()
    expect(rows()).toHaveLength(300)
  })
})
