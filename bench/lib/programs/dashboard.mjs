// Imports sensor readings exactly once, and publishes their totals and the last minute five times a second. It keeps only
// the newest readings, and lists the sum of each block in a manifest before the block is deleted.
import { createReadStream } from 'node:fs'
import { pipeline } from 'node:stream/promises'
import { importBuild, importStateStore, openSqlite } from '../stores.mjs'
import { importLines, publish } from './source.mjs'

export const BLOCK_READINGS = 10_000
const KEPT_BLOCKS = 3
const REFRESH_MS = 200

function count({ data: { sensor, t, v } }, tx) {
  const total = tx.get(`total/${sensor}`) ?? { n: 0, sum: 0 }
  tx.set(`total/${sensor}`, { n: total.n + 1, sum: total.sum + v })

  const second = Math.floor(t / 1000)
  const now = tx.get('now') ?? second
  if (second > now - 60) tx.set(`second/${second}/${sensor}`, (tx.get(`second/${second}/${sensor}`) ?? 0) + 1)
  if (second > now || !tx.has('now')) tx.set('now', second)
  for (let old = now - 59; old <= Math.min(now, second - 60); old++)
    for (const key of tx.keys(`second/${old}/`)) tx.delete(key)
}

function viewOf(store) {
  const totals = Object.fromEntries(store.entries('total/').map(([key, total]) => [key.split('/')[1], total]))
  const lastMinute = {}
  for (const [key, n] of store.entries('second/')) {
    const sensor = key.split('/')[2]
    lastMinute[sensor] = (lastMinute[sensor] ?? 0) + n
  }
  return { totals, lastMinute, manifest: store.get('manifest') ?? [] }
}

export async function onWalrus({ root, directory, source }) {
  const rx = await import('rxjs')
  const { json, openWal } = await importBuild(root)
  const { openStateStore } = await importStateStore(root)
  const wal = await openWal(`${directory}/readings`, {
    encoding: json(),
    rotation: { maxEntries: BLOCK_READINGS },
    retention: { maxSegments: KEPT_BLOCKS + 1, holdForConsumers: ['dashboard', 'manifest'] },
  })
  const changelog = await openWal(`${directory}/state`, { encoding: json() })
  const store = await openStateStore(changelog)
  const counting = store.process(wal, 'dashboard', count)
  const publishView = () => publish(`${directory}/result.json`, viewOf(store))
  const live = rx.timer(0, REFRESH_MS).subscribe(publishView)

  const hold = wal.consumer('manifest', { stallTimeoutMs: Infinity })
  async function listSealed() {
    for (const { sealed, firstIndex: first, lastIndex: last } of wal.segments()) {
      if (!sealed || last <= (store.get('manifest')?.at(-1).last ?? 0)) continue
      let sum = 0
      for await (const { data } of wal.replay({ from: first, to: last })) sum += data.v
      await store.update(tx => tx.set('manifest', [...(tx.get('manifest') ?? []), { first, last, sum }]))
      await hold.checkpoint(last)
    }
  }
  const imported = new rx.Subject()
  const rotations = rx.fromEvent(wal, 'rotate').pipe(rx.takeUntil(imported), rx.startWith(null))
  const listing = rx.lastValueFrom(rotations.pipe(rx.concatMap(listSealed)))

  const sink = wal.writable({ input: 'lines', unterminated: 'drop', onInvalid() {}, producer: { id: 'readings' } })
  await pipeline(createReadStream(source), sink)
  await Promise.race([counting, wal.waitForProcessed('dashboard', wal.lastIndex)])
  imported.next()
  await listing

  live.unsubscribe()
  publishView()
  await store.close()
  await Promise.all([counting, changelog.close(), wal.close()])
}

export async function onSqlite({ directory, source }) {
  const rx = await import('rxjs')
  const db = await openSqlite(directory)
  db.exec(`
    CREATE TABLE readings (seq INTEGER PRIMARY KEY, id INT, sensor TEXT, t INT, v INT);
    CREATE INDEX by_time ON readings (t);
    CREATE TABLE totals (sensor TEXT PRIMARY KEY, n INT, sum INT) WITHOUT ROWID;
    CREATE TABLE manifest (first INTEGER PRIMARY KEY, last INT, sum INT)`)
  const insert = db.prepare('INSERT INTO readings (id, sensor, t, v) VALUES (?, ?, ?, ?)')
  const add = db.prepare(
    'INSERT INTO totals VALUES (?, 1, ?) ON CONFLICT DO UPDATE SET n = n + 1, sum = sum + excluded.sum',
  )
  const listBlock = db.prepare('INSERT INTO manifest SELECT min(seq), max(seq), sum(v) FROM readings WHERE seq > ?')
  const deleteUpTo = db.prepare('DELETE FROM readings WHERE seq <= ?')
  const totals = db.prepare('SELECT * FROM totals')
  const manifest = db.prepare('SELECT * FROM manifest ORDER BY first')
  const lastMinute = db.prepare(`
    SELECT sensor, count(*) FROM readings WHERE t >= ((SELECT max(t) FROM readings) / 1000 - 59) * 1000 GROUP BY sensor`)

  const publishView = () =>
    publish(`${directory}/result.json`, {
      totals: Object.fromEntries(totals.all().map(({ sensor, ...total }) => [sensor, total])),
      lastMinute: Object.fromEntries(lastMinute.raw().all()),
      manifest: manifest.all(),
    })
  const live = rx.timer(0, REFRESH_MS).subscribe(publishView)

  await importLines(db, source, readings => {
    for (const { id, sensor, t, v } of readings) {
      const seq = insert.run(id, sensor, t, v).lastInsertRowid
      add.run(sensor, v)
      if (seq % BLOCK_READINGS !== 0) continue
      listBlock.run(seq - BLOCK_READINGS)
      deleteUpTo.run(seq - KEPT_BLOCKS * BLOCK_READINGS)
    }
  })

  live.unsubscribe()
  publishView()
  db.close()
}
