// Keeps each device's last reading, and reports when one falls silent or recovers. A record without a device is a clock tick.
import { importBuild, importStateStore, openSqlite } from '../stores.mjs'
import { batches, ingest } from './source.mjs'

export const SILENCE_MS = 300_000

function monitor({ data: { device, time, value } }, tx) {
  if (device !== undefined) {
    if (tx.get(device)?.isSilent) tx.emit({ type: 'recovered', device, time })
    tx.set(device, { time, value, isSilent: false })
    return
  }

  for (const [device, last] of tx.entries()) {
    if (last.isSilent || last.time > time - SILENCE_MS) continue
    tx.set(device, { ...last, isSilent: true })
    tx.emit({ type: 'silent', device, time })
  }
}

export async function onStateStore({ root, directory, source }) {
  const { json, openWal } = await importBuild(root)
  const { openStateStore } = await importStateStore(root)
  const open = (name, retention) => openWal(`${directory}/${name}`, { encoding: json(), retention })
  const input = await open('input', { deleteConsumed: true, holdForConsumers: ['monitor'] })
  const [output, changelog] = [await open('output'), await open('state')]
  const store = await openStateStore(changelog, { output })

  await Promise.race([store.process(input, 'monitor', monitor), ingest(source, input, 'monitor')])
  for (const part of [store, input, changelog, output]) await part.close()
}

export async function onSqlite({ directory, source }) {
  const db = await openSqlite(directory)
  db.exec(`
    CREATE TABLE devices (device TEXT PRIMARY KEY, time INT, value INT, silent INT) WITHOUT ROWID;
    CREATE TABLE results (type TEXT, device TEXT, time INT);
    CREATE TABLE progress AS SELECT 0 seq`)
  const updateActive = db.prepare('UPDATE devices SET time = ?, value = ? WHERE device = ? AND NOT silent')
  const recover = db.prepare('UPDATE devices SET time = ?, value = ?, silent = 0 WHERE device = ?')
  const addDevice = db.prepare('INSERT INTO devices VALUES (?, ?, ?, 0)')
  const silence = db.prepare('UPDATE devices SET silent = 1 WHERE NOT silent AND time <= ? RETURNING device').pluck()
  const addResult = db.prepare('INSERT INTO results VALUES (?, ?, ?)')
  const saveProgress = db.prepare('UPDATE progress SET seq = ?')

  // The usual reading takes one statement.
  const onReading = ({ device, time, value }) => {
    if (updateActive.run(time, value, device).changes > 0) return
    if (recover.run(time, value, device).changes > 0) addResult.run('recovered', device, time)
    else addDevice.run(device, time, value)
  }
  const onTick = ({ time }) => {
    for (const device of silence.all(time - SILENCE_MS)) addResult.run('silent', device, time)
  }
  const commit = db.transaction(records => {
    for (const record of records) {
      if (record.device === undefined) onTick(record)
      else onReading(record)
    }
    saveProgress.run(records.at(-1).seq)
  })

  for await (const records of batches(source)) commit(records)
  db.close()
}
