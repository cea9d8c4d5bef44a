#!/bin/sh
# @nats-io/jetstream 3.4.0 (npm) with nats-server 2.15.3 (Go module).
#
# An ordered consumer with deliver_policy 'new' skips the existing messages. If a server restart loses the consumer before
# it has had a message, the client creates it again from sequence 1, and it gets the whole stream. With opt_start_seq, it
# starts where it should.
#
# Output seen:
#   deliver_policy 'new': 1,2,3,4
#   opt_start_seq 4: 4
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
import { jetstream, jetstreamManager } from '@nats-io/jetstream'
import { connect } from '@nats-io/transport-node'

const probe = createServer().listen(0, '127.0.0.1')
await once(probe, 'listening')
const { port } = probe.address()
probe.close()
const start = () => spawn('./nats-server', ['-a', '127.0.0.1', '-p', port, '-js', '-sd', 'store'], { stdio: 'ignore' })
let server = start()
process.on('exit', () => server.kill('SIGKILL'))

const nc = await connect({ port, waitOnFirstConnect: true, maxReconnectAttempts: -1, reconnectTimeWait: 100 })
await (await jetstreamManager(nc)).streams.add({ name: 'S', subjects: ['s'] })
for (let i = 0; i < 3; i++) await jetstream(nc).publish('s')

async function consume(options) {
  const seen = []
  const consumer = await jetstream(nc).consumers.get('S', options)
  await consumer.consume({ expires: 2000, idle_heartbeat: 1000, callback: ({ seq }) => void seen.push(seq) })
  return seen
}
const [byPolicy, bySequence] = [await consume({ deliver_policy: 'new' }), await consume({ opt_start_seq: 4 })]

server.kill()
await once(server, 'exit')
server = start()
await sleep(10_000)
await jetstream(nc).publish('s')
for (let seconds = 0; seconds < 60 && !(byPolicy.includes(4) && bySequence.includes(4)); seconds++) await sleep(1000)
console.log(`deliver_policy 'new': ${byPolicy}`)
console.log(`opt_start_seq 4: ${bySequence}`)
process.exit()
END
node main.mjs | tee output
diff - output <<'END'
deliver_policy 'new': 1,2,3,4
opt_start_seq 4: 4
END
