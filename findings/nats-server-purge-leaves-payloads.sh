#!/bin/sh
# nats-server 2.15.3 (Go module) with @nats-io/jetstream 3.4.0 (npm), on three servers.
#
# A purge removes messages from the stream, but each server's Raft log keeps their payloads until its next snapshot,
# about two minutes later. A purge up to a sequence also leaves them in the stream's own block file, if that has later
# messages. Deleting the stream removes both.
#
# Output seen:
#   after the purge: in the Raft log of 3 servers, in the stream's files of 3
#   minutes later: in the Raft log of 0 servers, in the stream's files of 3
#   after the deletion: in the Raft log of 0 servers, in the stream's files of 0
set -eu
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
GOBIN=$directory go install github.com/nats-io/nats-server/v2@v2.15.3
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts @nats-io/transport-node@3.4.0 @nats-io/jetstream@3.4.0
cat >main.mjs <<'END'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createServer } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { readdirSync, readFileSync } from 'node:fs'
import { jetstreamManager } from '@nats-io/jetstream'
import { connect } from '@nats-io/transport-node'

const children = new Map()
process.on('exit', () => { for (const child of children.values()) child.kill('SIGKILL') })
const ports = []
for (const probe of Array.from({ length: 6 }, () => createServer().listen(0, '127.0.0.1'))) {
  if (!probe.listening) await once(probe, 'listening')
  ports.push(probe.address().port)
  probe.close()
}
function start(n) {
  const routes = ports.slice(3).map(port => `nats://127.0.0.1:${port}`)
  const cluster = ['--cluster_name', 'c', '--cluster', routes[n], '--routes', routes.join()]
  const args = ['-n', `n${n}`, '-a', '127.0.0.1', '-p', ports[n], '-js', '-sd', `n${n}`, ...cluster]
  children.set(n, spawn('./nats-server', args, { stdio: 'ignore' }))
}
async function retry(attempt) {
  for (let left = 100; ; await sleep(500))
    try { return await attempt() } catch (error) { if (--left === 0) throw error }
}
const connectTo = (...all) => connect({ servers: all.map(n => `127.0.0.1:${ports[n]}`), waitOnFirstConnect: true, maxReconnectAttempts: -1, reconnectTimeWait: 100, ignoreClusterUpdates: true })
for (const n of [0, 1, 2]) start(n)

const nc = await connectTo(0)
const { streams } = await retry(() => jetstreamManager(nc))
await retry(() => streams.add({ name: 'S', subjects: ['s'], num_replicas: 3 }))
const has = path => { try { return readFileSync(path).includes('ada@example.com') } catch { return false } }
const count = part => [0, 1, 2].filter(n => readdirSync(`n${n}`, { recursive: true }).some(path => path.includes(part) && has(`n${n}/${path}`))).length
const report = when => console.log(`${when}: in the Raft log of ${count('_js_')} servers, in the stream's files of ${count('streams')}`)

await retry(() => nc.request('s', 'ada@example.com'))
await nc.request('s', 'kept')
await streams.purge('S', { seq: 2 })
await sleep(5000)
report('after the purge')
for (let seconds = 0; seconds < 200 && count('_js_') > 0; seconds++) await sleep(1000)
report('minutes later')
await nc.request('s', 'ada@example.com')
await streams.delete('S')
await sleep(5000)
report('after the deletion')
process.exit()
END
node main.mjs | tee output
diff - output <<'END'
after the purge: in the Raft log of 3 servers, in the stream's files of 3
minutes later: in the Raft log of 0 servers, in the stream's files of 3
after the deletion: in the Raft log of 0 servers, in the stream's files of 0
END
