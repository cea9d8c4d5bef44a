#!/bin/sh
# @nats-io/transport-node 3.4.0 (npm) with nats-server 2.15.3 (Go module).
#
# When the server refuses a subscription because of max_subscriptions, the subscription looks healthy: its callback
# gets no error, it is not closed, and flush() succeeds. It never receives a message. Only the connection's status
# iterator reports the refusal, without the subject.
#
# Output seen:
#   callback errors: 0; closed: false; messages: 0; status: maximum subscriptions exceeded
set -eu
directory=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill $server; wait; }; rm -rf "$directory"' EXIT
cd "$directory"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts @nats-io/transport-node@3.4.0
echo 'max_subscriptions: 1' >server.conf
cat >main.mjs <<'END'
import { connect } from '@nats-io/transport-node'

const nc = await connect({ servers: JSON.parse(process.argv[2]).nats })
const status = (async () => {
  for await (const { type, error } of nc.status()) if (type === 'error') return error.message
})()
nc.subscribe('first')
let errors = 0
const second = nc.subscribe('second', { callback: error => void (error && errors++) })
nc.publish('second')
await nc.flush()
const reported = await status
console.log(`callback errors: ${errors}; closed: ${second.isClosed()}; messages: ${second.getReceived()}; status: ${reported}`)
await nc.close()
END
GOBIN=$directory go install github.com/nats-io/nats-server/v2@v2.15.3
./nats-server -c server.conf -a 127.0.0.1 -p -1 --ports_file_dir . -l server.log &
server=$!
until grep -qs nats ./*.ports; do kill -0 $server; sleep 0.2; done
node main.mjs "$(cat ./*.ports)" | tee output
diff - output <<'END'
callback errors: 0; closed: false; messages: 0; status: maximum subscriptions exceeded
END
