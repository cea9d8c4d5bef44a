#!/bin/sh
# prometheus-remote-write 0.5.1 (npm), with a stub server that answers 400.
#
# Remote Write 1.0 requires labels sorted by name, Content-Encoding: snappy and X-Prometheus-Remote-Write-Version. This
# client compresses the body but sends neither header, and puts the labels of its options before __name__. If a receiver
# refuses a request, the promise still resolves, so the caller must check the status before advancing a checkpoint.
#
# Output seen:
#   labels: job __name__
#   content-encoding: undefined
#   x-prometheus-remote-write-version: undefined
#   resolves with status 400
set -eu
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts prometheus-remote-write@0.5.1 snappyjs@0.6.1
cat >main.mjs <<'END'
import { once } from 'node:events'
import { createServer } from 'node:http'
import client from 'prometheus-remote-write'
import snappy from 'snappyjs'

const server = createServer(async (request, response) => {
  const body = snappy.uncompress(Buffer.concat(await request.toArray()))
  const [{ labels }] = (await client.deserialize(body)).timeseries
  console.log(`labels: ${labels.map(label => label.name).join(' ')}`)
  for (const name of ['content-encoding', 'x-prometheus-remote-write-version']) console.log(`${name}: ${request.headers[name]}`)
  response.writeHead(400).end()
})
await once(server.listen(0, '127.0.0.1'), 'listening')
const result = await client.pushMetrics({ up: 1 }, { url: `http://127.0.0.1:${server.address().port}/`, labels: { job: 'a' }, fetch })
console.log(`resolves with status ${result.status}`)
process.exit()
END
timeout 60 node main.mjs >output
cat output
diff - output <<'END'
labels: job __name__
content-encoding: undefined
x-prometheus-remote-write-version: undefined
resolves with status 400
END
