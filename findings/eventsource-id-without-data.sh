#!/usr/bin/env bash
# eventsource 3.0.7 and 4.1.1, eventsource-client 1.2.0: a block that has an id but no data does not set the last event
# id, so the client reconnects without Last-Event-ID. The HTML standard (9.2.6) sets the id before it checks for data.
# readable({ as: 'sse' }) therefore sends its position as a named event with data.
#
# Output seen, for each client: without data: undefined, with data: 7
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
npm install --prefix . --silent --no-audit --no-fund \
  eventsource@4.1.1 eventsource3@npm:eventsource@3.0.7 eventsource-client@1.2.0
cat >check.mjs <<'JS'
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer } from 'node:http'
import { EventSource as EventSource4 } from 'eventsource'
import { createEventSource } from 'eventsource-client'
import { EventSource as EventSource3 } from 'eventsource3'

/** Sends one block, ends the response, and returns the Last-Event-ID of the reconnection. */
async function idAfter(block, connect) {
  const server = createServer((_, response) =>
    response.writeHead(200, { 'content-type': 'text/event-stream' }).end(`retry: 10\n\n${block}\n\n`),
  )
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const client = connect(`http://127.0.0.1:${server.address().port}/`)
  await once(server, 'request')
  const [{ headers }] = await once(server, 'request')
  client.close()
  server.close().closeAllConnections()
  return headers['last-event-id']
}

const clients = {
  'eventsource 3': url => new EventSource3(url),
  'eventsource 4': url => new EventSource4(url),
  'eventsource-client': url => createEventSource({ url }),
}
for (const [name, connect] of Object.entries(clients)) {
  const ids = [await idAfter('id: 7', connect), await idAfter('id: 7\nevent: position\ndata: {}', connect)]
  console.log(`${name}: without data: ${ids[0]}, with data: ${ids[1]}`)
  assert.deepEqual(ids, [undefined, '7'])
}
JS
node check.mjs
