#!/usr/bin/env bash
# reconnecting-eventsource 1.6.5 records the last event id only for listeners from addEventListener(). With `onmessage`, its
# reconnect after a 502 has no id, so the server cannot resume the feed. The script prints the id of that request, from its
# header or its URL, for addEventListener() and for `onmessage`.
#
# Output seen: 7 none
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
npm install --silent --no-audit --no-fund --ignore-scripts --prefix . reconnecting-eventsource@1.6.5 eventsource@5.1.9
cat > main.mjs <<'END'
import { once } from 'node:events'
import { createServer } from 'node:http'
import { createRequire } from 'node:module'
import { EventSource } from 'eventsource'

const ReconnectingEventSource = createRequire(import.meta.url)('reconnecting-eventsource').default

async function idAfterOutage(listen) {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const url = `http://127.0.0.1:${server.address().port}/`
  const source = new ReconnectingEventSource(url, { eventSourceClass: EventSource, max_retry_time: 10 })
  listen(source)

  const [, feed] = await once(server, 'request')
  feed.writeHead(200, { 'content-type': 'text/event-stream' }).end('retry: 10\nid: 7\ndata: a\n\n')
  const [, outage] = await once(server, 'request')
  outage.writeHead(502).end()
  const [request] = await once(server, 'request')

  source.close()
  server.close().closeAllConnections()
  return request.headers['last-event-id'] ?? new URL(request.url, url).searchParams.get('lastEventId') ?? 'none'
}

const withListener = await idAfterOutage(source => source.addEventListener('message', () => {}))
const withProperty = await idAfterOutage(source => (source.onmessage = () => {}))
console.log(withListener, withProperty)
END
output=$(node main.mjs)
echo "$output"
[ "$output" = '7 none' ]
