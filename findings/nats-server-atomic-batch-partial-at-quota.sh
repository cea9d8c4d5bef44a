#!/bin/sh
# nats-server 2.12.15 (Go module) with @nats-io/transport-node 3.4.0 (npm).
#
# An atomic batch is not atomic if it crosses the account's storage quota on a server without replicas. The commit is
# rejected, but the messages that fit stay in the stream. With the stream's own max_bytes, nothing is stored.
#
# Output seen:
#   max_bytes: error 10077, 0 of 5 stored
#   account quota: error 10002, 2 of 5 stored
set -eu
directory=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill "$server"; wait "$server" || true; }; rm -rf "$directory"' EXIT
cd "$directory"
GOBIN=$directory go install github.com/nats-io/nats-server/v2@v2.12.15
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts @nats-io/transport-node@3.4.0
cat >server.conf <<'END'
listen: "127.0.0.1:-1"
ports_file_dir: "."
jetstream { store_dir: store }
accounts { A { jetstream { max_file: 2MB }, users: [{ user: a, password: a }] } }
no_auth_user: a
END
./nats-server -c server.conf -l server.log &
server=$!
until grep -qs nats ./*.ports; do kill -0 "$server"; sleep 0.2; done
cat >main.mjs <<'END'
import { connect, headers } from '@nats-io/transport-node'

const nc = await connect({ servers: JSON.parse(process.argv[2]).nats })
const request = (subject, data, options) => nc.request(subject, data, { timeout: 30_000, ...options })
for (const [limit, max_bytes] of [['max_bytes', 2_000_000], ['account quota', -1]]) {
  await request('$JS.API.STREAM.CREATE.S', JSON.stringify({ name: 'S', discard: 'new', allow_atomic: true, max_bytes }))
  let response
  for (let n = 1; n <= 5; n++) {
    const fields = headers()
    fields.set('Nats-Batch-Id', 'batch')
    fields.set('Nats-Batch-Sequence', String(n))
    if (n === 5) fields.set('Nats-Batch-Commit', '1')
    response = await request('S', Buffer.alloc(700_000), { headers: fields })
  }
  const { state } = (await request('$JS.API.STREAM.INFO.S')).json()
  console.log(`${limit}: error ${response.json().error?.err_code}, ${state.messages} of 5 stored`)
  await request('$JS.API.STREAM.DELETE.S')
}
await nc.close()
END
node main.mjs "$(cat ./*.ports)" | tee output
diff - output <<'END'
max_bytes: error 10077, 0 of 5 stored
account quota: error 10002, 2 of 5 stored
END
