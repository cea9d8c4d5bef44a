// On each message, sends 2,000 requests in one second, one in five a write, and replies with percentiles of the reads.
// Requests go out on schedule whether or not earlier ones were answered, so a stalled server cannot hide its delay.
import { connect } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'

const REQUESTS = 2000
const port = Number(process.argv[2])
const idle = []

/** Uses a raw socket, because an HTTP client would cost more than the server. Each response fits in one packet. */
function send(method) {
  const socket = idle.pop() ?? connect(port, '127.0.0.1').setNoDelay()
  const start = performance.now()
  socket.write(`${method} / HTTP/1.1\r\nHost: bench\r\nContent-Length: 0\r\n\r\n`)
  return new Promise(resolve =>
    socket.once('data', () => {
      idle.push(socket)
      resolve(performance.now() - start)
    }),
  )
}

process.on('message', async () => {
  const [start, reads, writes] = [performance.now(), [], []]
  for (let sent = 0; sent < REQUESTS; await sleep(1)) {
    for (const due = Math.min(REQUESTS, 2 * (performance.now() - start)); sent < due; sent++) {
      if (sent % 5 === 0) writes.push(send('POST'))
      else reads.push(send('GET'))
    }
  }
  const readMs = (await Promise.all(reads)).sort((a, b) => a - b)
  await Promise.all(writes)
  for (const socket of idle.splice(0)) socket.destroy()
  const at = share => readMs[Math.floor(readMs.length * share)]
  process.send({ p50: at(0.5), p99: at(0.99) })
})
