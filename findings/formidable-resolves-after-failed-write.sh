#!/usr/bin/env bash
# formidable 3.5.6 resolves parse() although the stream from fileWriteStreamHandler has failed its write, so the client is
# told that its upload was stored. Expected: parse() rejects. Also await finished() of that stream.
#
# Output seen: parse: resolved, stream: disk full
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
npm install --silent --no-audit --no-fund --ignore-scripts --prefix . formidable@3.5.6
cat > main.mjs <<'END'
import { once } from 'node:events'
import { createServer } from 'node:http'
import { Writable } from 'node:stream'
import formidable from 'formidable'
const sink = new Writable({ write: (_chunk, _encoding, done) => setTimeout(done, 200, new Error('disk full')) })
const server = createServer(async (request, response) => {
  const parsing = formidable({ fileWriteStreamHandler: () => sink }).parse(request)
  response.end(await parsing.then(() => 'resolved', () => 'rejected'))
}).listen(0, '127.0.0.1')
await once(server, 'listening')
const form = new FormData()
form.set('file', new Blob(['tea\n']), 'sales.txt')
// One buffer, so that the whole body arrives at once.
const encoded = new Response(form)
const init = { method: 'POST', headers: encoded.headers, body: await encoded.arrayBuffer() }
const response = await fetch(`http://127.0.0.1:${server.address().port}`, init)
console.log(`parse: ${await response.text()}, stream: ${sink.errored?.message}`)
server.close().closeAllConnections()
END
output=$(timeout 60 node main.mjs)
echo "$output"
[ "$output" = 'parse: resolved, stream: disk full' ]
