#!/bin/sh
# @nats-io/kv 3.4.0 (npm) with nats-server 2.15.3 (Go module), on three healthy servers.
#
# kvm.create() opens a bucket that exists already, so every instance of a service can call it at its start. But if
# several clients create the same bucket at once, some of them get no response and time out. A second call succeeds.
# The share varies between runs, and is printed to stderr.
#
# Output seen:
#   some calls timed out, and succeeded when repeated
set -eu
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
GOBIN=$directory go install github.com/nats-io/nats-server/v2@v2.15.3
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts @nats-io/transport-node@3.4.0 @nats-io/kv@3.4.0
cat >main.mjs <<'END'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createServer } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { Kvm } from '@nats-io/kv'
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

const clients = await Promise.all([0, 1, 2].map(async n => new Kvm(await connectTo(n))))
await retry(() => clients[0].create('ready', { replicas: 3 }))
let [calls, timeouts] = [0, 0]
async function create(client, name) {
  calls++
  await client.create(name, { replicas: 3 }).catch(error => {
    if (error.name !== 'TimeoutError') throw error
    timeouts++
    return client.create(name, { replicas: 3 })
  })
}
for (let i = 0; i < 100 && timeouts < 3; i++) await Promise.all(clients.map(client => create(client, `B${i}`)))
console.error(`${timeouts} of ${calls} calls`)
console.log(timeouts > 0 ? 'some calls timed out, and succeeded when repeated' : 'no call timed out')
process.exit()
END
node main.mjs | tee output
diff - output <<'END'
some calls timed out, and succeeded when repeated
END
