#!/bin/sh
# nats-server 2.15.3 (Go module) with @nats-io/jetstream 3.4.0 (npm), on three servers.
#
# A stream with three replicas can be created while one server is down. Once the other two have restarted, the same
# request is refused, although the same servers are running.
#
# Output seen:
#   one server down: created
#   the other two restarted: error 10005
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
const stop = n => (children.get(n).kill('SIGKILL'), once(children.get(n), 'exit'))
async function retry(attempt) {
  for (let left = 100; ; await sleep(500))
    try { return await attempt() } catch (error) { if (--left === 0) throw error }
}
const connectTo = (...all) => connect({ servers: all.map(n => `127.0.0.1:${ports[n]}`), waitOnFirstConnect: true, maxReconnectAttempts: -1, reconnectTimeWait: 100, ignoreClusterUpdates: true })
for (const n of [0, 1, 2]) start(n)

const nc = await connectTo(0)
const { streams } = await retry(() => jetstreamManager(nc))
const create = (name, num_replicas) => streams.add({ name, num_replicas })
async function report(when, name) {
  // Succeeds once the cluster has a leader again.
  await retry(() => create(`${name}-probe`, 1))
  await sleep(5000)
  // A timeout has no code, and is repeated.
  const attempt = () => create(name, 3).then(() => 'created', error => (error.code ? `error ${error.code}` : Promise.reject(error)))
  console.log(`${when}: ${await retry(attempt)}`)
}

await retry(() => create('A', 3))
await stop(2)
await report('one server down', 'B')
await Promise.all([0, 1].map(stop))
for (const n of [0, 1]) start(n)
await report('the other two restarted', 'C')
process.exit()
END
node main.mjs | tee output
diff - output <<'END'
one server down: created
the other two restarted: error 10005
END
