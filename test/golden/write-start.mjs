// Wrote format-0.3-start with the build of commit 16c17e1af, which is release 0.3. Never regenerate that folder.
// Usage, in an empty directory: node write-start.mjs DIST, where DIST is the build of a release.
import { syncBuiltinESMExports } from 'node:module'
import os from 'node:os'
import { resolve } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { pathToFileURL } from 'node:url'

os.hostname = () => 'example'
syncBuiltinESMExports()

const { followWal, json, openWal, readModel } = await import(pathToFileURL(resolve(process.argv[2], 'index.js')))

const wal = await openWal('sales', { encoding: json(), reserveBytes: 0 })
await wal.appendBatch([1, 2, 3, 4, 5])
await wal.truncateBefore(3)

// A database in memory records no start. This one is outside the log's folder, and counts as lost.
const database = new DatabaseSync('lost.db')
database.exec('CREATE TABLE amounts (amount INTEGER)')
const insert = database.prepare('INSERT INTO amounts VALUES (?)')
const follower = await followWal('sales', { encoding: json() })
const apply = ({ data }) => insert.run(data)
await readModel(follower, 'amounts', { database, tables: ['amounts'], from: 'start', apply }).catchUp()

database.close()
await follower.close()
await wal.close()
