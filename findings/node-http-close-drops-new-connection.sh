#!/bin/sh
# Node.js 26.15.1 (npm) on Linux. Node.js 20.20.2, 22.24.0 and 24.24.0 answer in both cases.
#
# Expected: http.Server#close() stops accepting, and a connection that it has already accepted still gets its answer.
# Observed: it closes a new connection whose first request has not arrived yet, so a rolling restart under load fails
# requests even without keep-alive. net.Server#close() on the same server lets the request finish.
# Output: v26.15.1 { http: '', net: 'HTTP/1.1 200 OK' }
set -eu
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
npm install --silent --no-audit --no-fund --prefix "$directory" "node-linux-$(node -p process.arch)@26.15.1"
"$directory/node_modules/.bin/node" --input-type=module -e '
import { once } from "node:events"
import http from "node:http"
import net from "node:net"

async function requestAfterClose(close) {
  const server = http.createServer((request, response) => response.end()).listen(0, "127.0.0.1")
  await once(server, "listening")
  const client = net.connect(server.address().port, "127.0.0.1")
  await once(server, "connection")
  close.call(server)
  let answer = ""
  client.on("data", data => (answer += data)).on("error", () => {})
  client.write("GET / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
  await new Promise(resolve => client.on("close", resolve))
  return answer.split("\r\n")[0]
}

const answers = {
  http: await requestAfterClose(http.Server.prototype.close),
  net: await requestAfterClose(net.Server.prototype.close),
}
console.log(process.version, answers)
process.exit(answers.http === "" && answers.net === "HTTP/1.1 200 OK" ? 0 : 1)
'
