// Restores a read model in the working directory. It can die at its nth request, at its nth change to a file, or at an entry.
import fs from 'node:fs'
import { createRequire } from 'node:module'
import { followWal, json, openWal, readModel } from 'walrus-wal'
import { shareWal } from 'walrus-wal/shared'
import { directoryStore, restoreReadModels } from 'walrus-wal/ship'

const { driver, role = 'writer', file = 'views.db', isEncrypted, killAt = {} } = JSON.parse(process.argv[2])
const counts = { request: 0, change: 0 }
const die = () => process.kill(process.pid, 'SIGKILL')

function countCalls(target, methods, kind) {
  for (const method of methods) {
    const real = target[method].bind(target)
    target[method] = (...args) => {
      if (++counts[kind] === killAt[kind]) die()
      return real(...args)
    }
  }
}

const wal = await { writer: openWal, follower: followWal, shared: shareWal }[role]('sales', { encoding: json() })
const sqlite = createRequire(import.meta.url)(driver)
const database = new (sqlite.DatabaseSync ?? sqlite)(file, { timeout: 60_000 })
database.exec('PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS "all" (n, key, item)')
const model = readModel(wal, 'all', {
  database,
  tables: ['all'],
  apply({ index, key = null, data }) {
    if (index === killAt.entry) die()
    database.prepare('INSERT INTO "all" VALUES (?, ?, ?)').run(index, key, data.item)
  },
  onDelete: key => database.prepare('DELETE FROM "all" WHERE key = ?').run(key),
})

const store = directoryStore('archive')
countCalls(store, ['get', 'list'], 'request')
countCalls(fs.promises, ['mkdir', 'rename', 'unlink', 'rmdir'], 'change')
await restoreReadModels(store, [model], { encryptionKey: isEncrypted ? () => Buffer.alloc(32, 7) : undefined })
console.log(JSON.stringify(counts))
await wal.close()
