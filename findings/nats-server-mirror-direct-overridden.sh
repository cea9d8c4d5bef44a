#!/bin/sh
# nats-server 2.12.15 and 2.15.3 (Go module) with @nats-io/jetstream 3.4.0 (npm).
#
# If a stream allows direct gets, the server turns mirror_direct on for a new mirror of it, even if the request sets it to
# false. The mirror then answers some of the direct gets for the origin. If it keeps fewer messages, the same request
# sometimes returns the message and sometimes "not found".
#
# Output seen:
#   2.12.15: mirror_direct true, message 1: first or not found
#   2.15.3: mirror_direct true, message 1: first or not found
set -eu
directory=$(mktemp -d)
servers=
trap '[ -z "$servers" ] || { kill $servers; wait; }; rm -rf "$directory"' EXIT
cd "$directory"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts @nats-io/transport-node@3.4.0 @nats-io/jetstream@3.4.0
cat >main.mjs <<'END'
import { setTimeout } from 'node:timers/promises'
import { jetstreamManager } from '@nats-io/jetstream'
import { connect } from '@nats-io/transport-node'

const nc = await connect({ servers: JSON.parse(process.argv[2]).nats })
const { streams, direct } = await jetstreamManager(nc, { timeout: 30_000 })
await streams.add({ name: 'ORIGIN', subjects: ['events'], allow_direct: true })
for (const data of ['first', 'second']) await nc.request('events', data, { timeout: 30_000 })
const { config } = await streams.add({ name: 'COPY', mirror: { name: 'ORIGIN' }, max_msgs: 1, mirror_direct: false })
const answers = new Set()
for (let i = 0; i < 300 && answers.size < 2; i++) {
  answers.add((await direct.getMessage('ORIGIN', { seq: 1 }))?.string() ?? 'not found')
  await setTimeout(50)
}
console.log(`${nc.info.version}: mirror_direct ${config.mirror_direct}, message 1: ${[...answers].sort().join(' or ')}`)
await nc.close()
END
for version in 2.12.15 2.15.3; do
  GOBIN=$directory/$version go install github.com/nats-io/nats-server/v2@v$version
  $version/nats-server -a 127.0.0.1 -p -1 --ports_file_dir $version -js -sd $version -l $version/server.log &
  servers="$servers $!"
  until grep -qs nats $version/*.ports; do kill -0 $!; sleep 0.2; done
  node main.mjs "$(cat $version/*.ports)" | tee -a output
done
diff - output <<'END'
2.12.15: mirror_direct true, message 1: first or not found
2.15.3: mirror_direct true, message 1: first or not found
END
