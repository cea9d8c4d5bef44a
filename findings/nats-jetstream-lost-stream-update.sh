#!/bin/sh
# @nats-io/jetstream 3.4.0 (npm) with nats-server 2.12.15 (Go module).
#
# streams.update() takes a partial configuration, but it is not a patch. The client reads the entire configuration, merges
# the argument and sends the result, and the server has no revision check. Two concurrent updates of different settings
# therefore both succeed, and one of them is undone. Creating a consumer, in contrast, is conditional.
#
# Output seen:
#   stream updates: 2 succeeded, 1 in effect
#   consumer creations: 1 succeeded, other error 10148
set -eu
directory=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill "$server"; wait "$server" || true; }; rm -rf "$directory"' EXIT
cd "$directory"
GOBIN=$directory go install github.com/nats-io/nats-server/v2@v2.12.15
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts @nats-io/transport-node@3.4.0 @nats-io/jetstream@3.4.0
./nats-server -a 127.0.0.1 -p -1 --ports_file_dir . -js -sd store -l server.log &
server=$!
until grep -qs nats ./*.ports; do kill -0 "$server"; sleep 0.2; done
cat >main.mjs <<'END'
import { jetstreamManager } from '@nats-io/jetstream'
import { connect } from '@nats-io/transport-node'

const nc = await connect({ servers: JSON.parse(process.argv[2]).nats })
const { streams, consumers } = await jetstreamManager(nc, { timeout: 30_000 })
await streams.add({ name: 'S' })
const updates = await Promise.all([streams.update('S', { max_msgs: 10 }), streams.update('S', { description: 'new' })])
const { config } = await streams.info('S')
console.log(`stream updates: ${updates.length} succeeded, ${(config.max_msgs === 10) + (config.description === 'new')} in effect`)

const create = description => consumers.add('S', { durable_name: 'C', ack_policy: 'explicit', description })
const results = await Promise.allSettled([create('first'), create('second')])
const codes = results.flatMap(({ reason }) => reason?.code ?? [])
console.log(`consumer creations: ${results.length - codes.length} succeeded, other error ${codes}`)
await nc.close()
END
node main.mjs "$(cat ./*.ports)" | tee output
diff - output <<'END'
stream updates: 2 succeeded, 1 in effect
consumer creations: 1 succeeded, other error 10148
END
