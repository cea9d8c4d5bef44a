#!/usr/bin/env bash
# If onUploadFinish of @tus/server 2.4.7 fails, tus-js-client 4.3.1 retries with a HEAD, finds every byte stored, and reports
# success. The hook never runs again. Expected: the hook is repeated, or the client reports its error.
#
# Output seen: client: success, calls of the failing hook: 1
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
npm install --silent --no-audit --no-fund --ignore-scripts --prefix . @tus/server@2.4.7 @tus/file-store@2.1.2 tus-js-client@4.3.1
cat > main.mjs <<'END'
import { once } from 'node:events'
import { FileStore } from '@tus/file-store'
import { Server } from '@tus/server'
import { Upload } from 'tus-js-client'
let calls = 0
async function onUploadFinish() {
  calls++
  throw new Error('the import has failed')
}
const datastore = new FileStore({ directory: '.' })
const server = new Server({ path: '/files', datastore, onUploadFinish }).listen(0, '127.0.0.1')
await once(server, 'listening')
const endpoint = `http://127.0.0.1:${server.address().port}/files`
const result = await new Promise(resolve => {
  new Upload(Buffer.from('tea\n'), { endpoint, onSuccess: () => resolve('success'), onError: () => resolve('error') }).start()
})
console.log(`client: ${result}, calls of the failing hook: ${calls}`)
server.close().closeAllConnections()
END
output=$(timeout 60 node main.mjs)
echo "$output"
[ "$output" = 'client: success, calls of the failing hook: 1' ]
