// The JetStream backend against the plain NATS client, on one loopback server that fsyncs every write.
import assert from 'node:assert/strict'
import { spawn, spawnSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { payloads, times } from '../lib/data.mjs'
import { groupCommit, importBuild } from '../lib/stores.mjs'

async function connectToNewServer({ directory, after }) {
  const config = join(directory, 'nats.conf')
  writeFileSync(config, `jetstream { store_dir: ${JSON.stringify(directory)}, sync_interval: always }`)
  const server = spawn('nats-server', ['-c', config, '-a', '127.0.0.1', '-p', '-1'])
  process.on('exit', () => server.kill('SIGKILL'))
  const servers = await new Promise((resolve, reject) => {
    server.on('exit', code => reject(new Error(`nats-server exited with code ${code}`)))
    createInterface(server.stderr).on('line', line => {
      const match = /client connections on (\S+)/.exec(line)
      if (match) resolve(match[1])
    })
  })
  const { connect } = await import('@nats-io/transport-node')
  const connection = await connect({ servers })
  after(() => connection.close())
  return connection
}

async function openLog(context) {
  const { openJetStreamWal } = await importBuild(context.root, 'jetstream')
  const wal = await openJetStreamWal(await connectToNewServer(context), 'bench', { replicas: 1, durability: 'disk' })
  context.after(() => wal.close())
  return wal
}

function appenders(writers) {
  const step = append => async () => (await Promise.all(times(writers, i => append(payloads.bytes(i))))).length
  return {
    async 'walrus-wal'(context) {
      const wal = await openLog(context)
      return step(data => wal.append(data))
    },
    async 'NATS client'(context) {
      const { jetstreamManager } = await import('@nats-io/jetstream')
      const manager = await jetstreamManager(await connectToNewServer(context))
      await manager.streams.add({ name: 'bench', subjects: ['bench'] })
      const client = manager.jetstream()
      const publish = data => client.publish('bench', data)
      // Like walrus-wal, concurrent callers share one message and thus one fsync.
      return step(writers === 1 ? publish : groupCommit(batch => publish(Buffer.concat(batch))))
    },
  }
}

async function replay(context) {
  const wal = await openLog(context)
  while (wal.lastIndex < context.scaled(100_000)) await wal.appendBatch(times(1000, payloads.bytes))
  return async () => {
    let count = 0
    for await (const chunk of wal.replay().chunks()) count += chunk.length
    assert.equal(count, wal.lastIndex)
    return count
  }
}

const skip = () => spawnSync('nats-server', ['--version']).error && 'nats-server is not on PATH'

export const jetstream = [
  { name: 'jetstream-1-writer', title: '`append()` to one server, 1 caller', contenders: appenders(1) },
  { name: 'jetstream-100-writers', title: '`append()` to one server, 100 callers', contenders: appenders(100) },
  { name: 'jetstream-replay', title: '`replay().chunks()`', contenders: { 'walrus-wal': replay } },
].map(workload => ({ ...workload, unit: 'entries/s', skip }))
