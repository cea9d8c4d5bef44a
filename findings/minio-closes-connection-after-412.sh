#!/bin/sh
# MinIO RELEASE.2025-01-20T14-49-07Z (conda-forge), and aws4 1.13.2 (npm) to sign the requests.
#
# A PUT with "If-None-Match: *" for an existing object gets status 412, as it should. MinIO then
# closes the connection, although its response has no "Connection: close". A client that has already reused the
# connection sees its next, unrelated request fail with "socket hang up".
#
# Output seen:
#   new object: status 200, close announced: false, closed: false
#   existing object: status 412, close announced: false, closed: true
set -eu
directory=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill $server; wait; }; rm -rf "$directory"' EXIT
cd "$directory"
micromamba create -y -q -p "$directory/minio" -c conda-forge minio-server=2025.01.20.14.49.07 >&2
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts aws4@1.13.2
port=$(node -e "const s = net.createServer().listen(0, '127.0.0.1', () => { console.log(String(s.address().port)); s.close() })")
export MINIO_ROOT_USER=example-user MINIO_ROOT_PASSWORD=example-password MINIO_BROWSER=off MINIO_UPDATE=off
minio/bin/minio server data --address "127.0.0.1:$port" >server.log 2>&1 &
server=$!
cat >main.mjs <<'END'
import { once } from 'node:events'
import { Agent, request } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import aws4 from 'aws4'

const port = process.argv[2]
const credentials = { accessKeyId: process.env.MINIO_ROOT_USER, secretAccessKey: process.env.MINIO_ROOT_PASSWORD }

async function put(path, body, headers = { 'If-None-Match': '*' }) {
  const options = { hostname: '127.0.0.1', port, method: 'PUT', path, body, headers, service: 's3', region: 'us-east-1' }
  const agent = new Agent({ keepAlive: true })
  const [response] = await once(request({ ...aws4.sign(options, credentials), agent }).end(body), 'response')
  const { socket } = response
  await once(response.resume(), 'end')
  await sleep(3000)
  const isClosed = socket.destroyed
  agent.destroy()
  return `status ${response.statusCode}, close announced: ${response.headers.connection === 'close'}, closed: ${isClosed}`
}

const isReady = () => fetch(`http://127.0.0.1:${port}/minio/health/cluster`).then(({ ok }) => ok, () => false)
while (!(await isReady())) await sleep(200)
await put('/bucket', '', {})
console.log(`new object: ${await put('/bucket/object', 'first')}`)
console.log(`existing object: ${await put('/bucket/object', 'second')}`)
END
timeout 120 node main.mjs "$port" >output
cat output
diff - output <<'END'
new object: status 200, close announced: false, closed: false
existing object: status 412, close announced: false, closed: true
END
