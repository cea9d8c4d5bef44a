#!/bin/sh
# nats-server 2.15.3 (Go module) with @nats-io/jetstream 3.4.0 (npm).
#
# A file stream rejects a message of 32 MiB although max_payload is 64 MiB and max_msg_size is unlimited. A memory
# stream stores it. The rejection has status 503 and the generic store error code, so it looks temporary.
#
# Output seen:
#   file 31 MiB: stored
#   file 32 MiB: message too large (status 503, code 10077)
#   memory 32 MiB: stored
set -eu
directory=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill $server; wait; }; rm -rf "$directory"' EXIT
cd "$directory"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts @nats-io/transport-node@3.4.0 @nats-io/jetstream@3.4.0
printf 'max_payload: 64MB\njetstream { store_dir: store }\n' >server.conf
cat >main.mjs <<'END'
import { jetstreamManager } from '@nats-io/jetstream'
import { connect } from '@nats-io/transport-node'

const nc = await connect({ servers: JSON.parse(process.argv[2]).nats })
const manager = await jetstreamManager(nc, { timeout: 60_000 })
for (const [storage, size] of [['file', 31], ['file', 32], ['memory', 32]]) {
  await manager.streams.add({ name: storage, storage })
  const result = await manager.jetstream().publish(storage, Buffer.alloc(size << 20)).then(
    () => 'stored',
    error => `${error.message} (status ${error.status}, code ${error.code})`,
  )
  console.log(`${storage} ${size} MiB: ${result}`)
}
await nc.close()
END
GOBIN=$directory go install github.com/nats-io/nats-server/v2@v2.15.3
./nats-server -c server.conf -a 127.0.0.1 -p -1 --ports_file_dir . -l server.log &
server=$!
until grep -qs nats ./*.ports; do kill -0 $server; sleep 0.2; done
node main.mjs "$(cat ./*.ports)" | tee output
diff - output <<'END'
file 31 MiB: stored
file 32 MiB: message too large (status 503, code 10077)
memory 32 MiB: stored
END
