#!/bin/sh
# @influxdata/influxdb-client 1.35.0 (npm), with its default options and a stub server that answers every write with 503.
#
# Whether flush() reports the failure depends on the number of lines. A full batch (1,000 lines) is sent in the
# background, and flush() covers only the remainder. With no remainder it resolves, although nothing was stored. Calling
# it again after a rejection also resolves. A resolved flush() is therefore no reason to advance a checkpoint.
#
# Output seen:
#   999 lines: flush() rejects with 503, a second flush() resolves
#   1000 lines: flush() resolves, a second flush() resolves
#   1001 lines: flush() rejects with 503, a second flush() resolves
#   2000 lines: flush() resolves, a second flush() resolves
set -eu
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts @influxdata/influxdb-client@1.35.0
cat >main.mjs <<'END'
import { once } from 'node:events'
import { createServer } from 'node:http'
import { InfluxDB, setLogger } from '@influxdata/influxdb-client'

setLogger({ warn() {}, error() {} })
const server = createServer((request, response) => request.resume().on('end', () => response.writeHead(503).end()))
await once(server.listen(0, '127.0.0.1'), 'listening')
const client = new InfluxDB({ url: `http://127.0.0.1:${server.address().port}` })
for (const count of [999, 1000, 1001, 2000]) {
  const writer = client.getWriteApi('org', 'bucket')
  const flush = () => writer.flush().then(() => 'resolves', error => `rejects with ${error.statusCode}`)
  writer.writeRecords(Array.from({ length: count }, (_, n) => `reading value=${n} ${n}`))
  console.log(`${count} lines: flush() ${await flush()}, a second flush() ${await flush()}`)
  writer.dispose()
}
process.exit()
END
timeout 60 node main.mjs >output
cat output
diff - output <<'END'
999 lines: flush() rejects with 503, a second flush() resolves
1000 lines: flush() resolves, a second flush() resolves
1001 lines: flush() rejects with 503, a second flush() resolves
2000 lines: flush() resolves, a second flush() resolves
END
