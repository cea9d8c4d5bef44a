// On each message, 50 clients post that many NDJSON bodies in total. Each client awaits a response before its next request.
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { connect } from 'node:net'
import { payloads, times } from './data.mjs'

const CLIENTS = 50
const [port, lines] = process.argv.slice(2).map(Number)

// Raw sockets and prepared requests, because an HTTP client would cost more than the server.
const sockets = times(CLIENTS, () => connect({ port, host: '127.0.0.1', noDelay: true }))
const requests = times(CLIENTS, client => {
  const body = times(lines, line => `${JSON.stringify(payloads.json(client * lines + line))}\n`).join('')
  return Buffer.from(`POST / HTTP/1.1\r\nHost: bench\r\nContent-Length: ${Buffer.byteLength(body)}\r\n\r\n${body}`)
})

process.on('message', async count => {
  let unsent = count
  async function client(socket, i) {
    while (unsent-- > 0) {
      socket.write(requests[i])
      assert.match(String((await once(socket, 'data'))[0]), /^HTTP\/1.1 200 .*\r\n\r\n$/s)
    }
  }
  await Promise.all(sockets.map(client))
  process.send('done')
})
process.on('disconnect', () => process.exit())
