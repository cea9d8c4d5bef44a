// An HTTP server for the examples that send data. Stop it to cause an outage, and start it again to receive the backlog.
// Usage: node sink.js [PORT]
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { buffer } from 'node:stream/consumers'

const server = createServer(async (request, response) => {
  const body = await buffer(request).catch(() => undefined)
  if (body === undefined) return // The sender has disconnected.

  const isJson = request.headers['content-type'] === 'application/json'
  console.log(request.method, request.url, isJson ? body.toString() : `${body.length} bytes`)
  response.end()
})

server.listen(Number(process.argv[2] ?? 8080), '127.0.0.1', () => {
  console.log(`Listening on http://127.0.0.1:${(server.address() as AddressInfo).port}/`)
})
