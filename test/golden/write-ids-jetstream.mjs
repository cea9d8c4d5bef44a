// Wrote format-0.3-jetstream with the build of commit 16c17e1af, which is release 0.3. Never regenerate that folder.
// Usage: node write-ids-jetstream.mjs DIST SERVER, where DIST is the build of a release. jetstream.integration.test.ts
// runs it, and saves what the server has stored.
import { syncBuiltinESMExports } from 'node:module'
import os from 'node:os'
import { resolve } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { pathToFileURL } from 'node:url'
import { connect } from '@nats-io/transport-node'
import { firstValueFrom } from 'rxjs'

os.hostname = () => 'example'
syncBuiltinESMExports()

const [dist, servers] = process.argv.slice(2)
const load = name => import(pathToFileURL(resolve(dist, `${name}.js`)))
const { json, text } = await load('index')
const { openJetStreamWal } = await load('jetstream')
const { scanLog } = await load('rxjs')

const connection = await connect({ servers })
const wal = await openJetStreamWal(connection, 'golden', { encoding: text() })
await pipeline(['2000', '2020'], wal.writable({ uniqueBy: year => year, timeOf: year => Date.UTC(Number(year)) }))
const view = { initial: () => [], evolve: (all, data) => [...all, data] }
await firstValueFrom(scanLog(wal, 'all.v1', { ...view, encoding: json(), revision: 1 }))
await wal.truncateBefore(2)
await wal.close()
await connection.close()
