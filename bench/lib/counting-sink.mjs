// An HTTP endpoint in its own process, so that its CPU time is not the sender's. It counts the lines that arrive in order.
import { createServer } from 'node:http'
import { buffer } from 'node:stream/consumers'

let count = 0

const server = createServer(async (request, response) => {
  for (const [, seq] of (await buffer(request)).toString('latin1').matchAll(/"seq":(\d+)/g)) {
    if (Number(seq) === count) count++
  }
  response.writeHead(204).end()
})
// The other contender's turn must not cost a connection.
server.keepAliveTimeout = 0
server.listen(0, '127.0.0.1', () => process.send(server.address().port))

process.on('message', () => {
  process.send(count)
  count = 0
})
process.on('disconnect', () => process.exit())
