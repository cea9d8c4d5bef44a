// Wrote format-0.3-jetstream-start with the build of commit 16c17e1af, which is release 0.3. Never regenerate that folder.
// Usage: node write-start-jetstream.mjs DIST SERVER, where DIST is the build of a release. jetstream.integration.test.ts
// runs it, and saves what the server has stored.
import { mkdtempSync, rmSync } from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import os from 'node:os'
import { join, resolve } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { pathToFileURL } from 'node:url'
import { connect } from '@nats-io/transport-node'

os.hostname = () => 'example'
syncBuiltinESMExports()

const [dist, servers] = process.argv.slice(2)
const load = name => import(pathToFileURL(resolve(dist, `${name}.js`)))
const { readModel, text } = await load('index')
const { openJetStreamWal } = await load('jetstream')

const connection = await connect({ servers })
const wal = await openJetStreamWal(connection, 'golden', { encoding: text() })
await wal.appendBatch(['1', '2', '3', '4', '5'])
await wal.truncateBefore(3)

// A database in memory records no start.
const directory = mkdtempSync(join(os.tmpdir(), 'golden-'))
const database = new DatabaseSync(join(directory, 'lost.db'))
database.exec('CREATE TABLE amounts (amount INTEGER)')
const insert = database.prepare('INSERT INTO amounts VALUES (?)')
const apply = ({ data }) => insert.run(data)
await readModel(wal, 'amounts', { database, tables: ['amounts'], from: 'start', apply }).catchUp()

database.close()
rmSync(directory, { recursive: true })
await wal.close()
await connection.close()
