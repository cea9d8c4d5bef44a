#!/usr/bin/env bash
# eventsource-client 1.2.0: reports a response with status 410 as a successful connection, and connects again after it.
# The HTML standard (9.2.2) fails the connection at any status but 200, as eventsource 5.1.9 does. So the application
# never learns that a feed cannot continue.
#
# Output seen:
#   eventsource: error 410, closed: true
#   eventsource-client: onConnect after 2 answers with status 410
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
npm install --prefix . --silent --no-audit --no-fund eventsource-client@1.2.0 eventsource@5.1.9
cat >check.mjs <<'JS'
import assert from 'node:assert/strict'
import { EventEmitter, once } from 'node:events'
import { createServer } from 'node:http'
import { EventSource } from 'eventsource'
import { createEventSource } from 'eventsource-client'

const server = createServer((_, response) => response.writeHead(410).end())
await once(server.listen(0, '127.0.0.1'), 'listening')
const url = `http://127.0.0.1:${server.address().port}/`

const standard = new EventSource(url)
const [{ code }] = await once(standard, 'error')
console.log(`eventsource: error ${code}, closed: ${standard.readyState === EventSource.CLOSED}`)
assert.deepEqual([code, standard.readyState], [410, EventSource.CLOSED])

let answers = 0
server.on('request', () => answers++)
const calls = new EventEmitter()
createEventSource({ url, onConnect: () => calls.emit('connect') })
for (let i = 0; i < 2; i++) await once(calls, 'connect', { signal: AbortSignal.timeout(30_000) })
console.log(`eventsource-client: onConnect after ${answers} answers with status 410`)
assert.equal(answers, 2)
process.exit()
JS
node check.mjs
