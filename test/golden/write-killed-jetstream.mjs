// Wrote format-0.1-jetstream-killed with the build of commit 508722de, which is release 0.1. Never regenerate that folder.
// Usage: node write-killed-jetstream.mjs DIST SERVER, where DIST is the build of a release. jetstream.integration.test.ts
// runs it, and saves what the server has stored.
//
// It runs a writer that never closes, holds back the end of its last batch, and ends with SIGKILL.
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
const { json, text } = await load('index')
const { openJetStreamWal } = await load('jetstream')
const { scanLog } = await load('rxjs')

/** With a max_payload of 4 KB, these take several messages, which form an atomic batch. */
const largeBatch = letters => [...letters].map(letter => letter.repeat(1500))

const connection = await connect({ servers })
const wal = await openJetStreamWal(connection, 'golden', { encoding: text() })

// ---- A snapshot of a view, and the last control record
await wal.append('trimmed', { producer: { id: 'early', sequence: 3 } })
await wal.append('first', { key: 'kept', headers: { h: '1' } })
await wal.append('old', { key: 'gone' })
const view = { initial: () => [], encoding: json(), revision: 1 }
await firstValueFrom(scanLog(wal, 'all.v1', { ...view, evolve: (all, data) => [...all, data], onDelete: all => all }))
await wal.truncateBefore(2)

// ---- Entries, keys and a producer that no control record knows of
await wal.appendBatch(largeBatch('xyz'), { producer: { id: 'source', sequence: 7 } })
await wal.deleteKey('gone', 'tombstone')
await wal.append('second', { key: 'kept' })

// ---- A consumer in the middle of a call
const consumer = wal.consumer('mail.out')
await consumer.checkpoint(3)
await new Promise(onCall => consumer.run(() => new Promise(onCall)))

// ---- The kill, once the server has all of a batch but the message that commits it
const request = connection.request.bind(connection)
connection.request = async (subject, payload, options) => {
  if (!options?.headers?.has('Nats-Batch-Commit')) return request(subject, payload, options)
  await connection.flush()
  process.kill(process.pid, 'SIGKILL')
}
await wal.appendBatch(largeBatch('uvw'), { producer: { id: 'source', sequence: 10 } })
