#!/bin/sh
# nats-server 2.12.15 and 2.15.3 (Go module) with @nats-io/kv 3.4.0 (npm).
#
# A bucket with a history of 1 has reached max_bytes. Replacing a value with one of the same size would not make it
# larger, but 2.12.15 rejects the write. 2.15.3 accepts it.
#
# Output seen:
#   2.12.15: new key: maximum bytes exceeded; overwrite: maximum bytes exceeded
#   2.15.3: new key: maximum bytes exceeded; overwrite: stored
set -eu
directory=$(mktemp -d)
servers=
trap '[ -z "$servers" ] || { kill $servers; wait; }; rm -rf "$directory"' EXIT
cd "$directory"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts @nats-io/transport-node@3.4.0 @nats-io/kv@3.4.0
cat >main.mjs <<'END'
import { Kvm } from '@nats-io/kv'
import { connect } from '@nats-io/transport-node'

const nc = await connect({ servers: JSON.parse(process.argv[2]).nats })
const kv = await new Kvm(nc).create('B', { history: 1, max_bytes: 4096 })
const put = (n, letter) => kv.put(`key${n}`, letter.repeat(100)).then(() => 'stored', error => error.message)
let n = 100
while (n < 999 && (await put(n, 'a')) === 'stored') n++
console.log(`${nc.info.version}: new key: ${await put(n, 'a')}; overwrite: ${await put(100, 'b')}`)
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
2.12.15: new key: maximum bytes exceeded; overwrite: maximum bytes exceeded
2.15.3: new key: maximum bytes exceeded; overwrite: stored
END
