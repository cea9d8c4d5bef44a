// Wrote format-0.2-jetstream with the build of commit 118697fe4, which is release 0.2. Never regenerate that folder.
// Usage: node write-marks-jetstream.mjs DIST SERVER, where DIST is the build of a release. jetstream.integration.test.ts
// runs it, and saves what the server has stored.
import { syncBuiltinESMExports } from 'node:module'
import os from 'node:os'
import { resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { connect } from '@nats-io/transport-node'
import { firstValueFrom } from 'rxjs'

os.hostname = () => 'example'
syncBuiltinESMExports()

const [dist, servers] = process.argv.slice(2)
const load = name => import(pathToFileURL(resolve(dist, `${name}.js`)))
const { aggregates, json, text } = await load('index')
const { openJetStreamWal } = await load('jetstream')
const { scanLog } = await load('rxjs')

const connection = await connect({ servers })
const open = () => openJetStreamWal(connection, 'golden', { encoding: text() })

// A consumer has only a mark if it has run on an empty log.
const empty = await open()
const marked = connection.subscribe('$KV.WALC_golden.*', { max: 1, callback() {} })
const ended = Promise.allSettled([empty.consumer('mail.out').run(() => {})])
await marked.closed
await empty.close()
await ended

const wal = await open()
await wal.appendEntries(['first', 'second'].map(data => ({ key: 'ann', data })))

const view = { initial: () => [], evolve: (all, data) => [...all, data] }
await firstValueFrom(scanLog(wal, 'all.v1', { ...view, encoding: json(), revision: 1 }))
await aggregates(wal, view).load('ann')
await wal.close()
await connection.close()
