#!/usr/bin/env bash
# @microsoft/fetch-event-source 2.0.1: remembers an id as soon as its line has arrived. If the response ends before the
# event is complete, the client resumes after an event that it never delivered. The HTML standard (9.2.6) sets the last
# event id only at the empty line. Our feeds therefore send the id after the data.
#
# Output seen: delivered: one, Last-Event-ID: 2
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
npm install --prefix . --silent --no-audit --no-fund @microsoft/fetch-event-source@2.0.1
cat >check.mjs <<'JS'
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer } from 'node:http'
import client from '@microsoft/fetch-event-source'

// The package is written for browsers.
globalThis.window = globalThis
globalThis.document = new EventTarget()

const server = createServer()
await once(server.listen(0, '127.0.0.1'), 'listening')
const delivered = []
client.fetchEventSource(`http://127.0.0.1:${server.address().port}/`, {
  onmessage({ data }) {
    delivered.push(data)
    response.destroy() // The connection is lost in the middle of the second event.
  },
})
const [, response] = await once(server, 'request')
response.writeHead(200, { 'content-type': 'text/event-stream' }).write('id: 1\ndata: one\n\nid: 2\ndata: tw')

const [{ headers }] = await once(server, 'request')
console.log(`delivered: ${delivered}, Last-Event-ID: ${headers['last-event-id']}`)
assert.deepEqual([delivered, headers['last-event-id']], [['one'], '2'])
process.exit()
JS
node check.mjs
