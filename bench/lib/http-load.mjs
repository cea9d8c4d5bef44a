// On each message, sends 2,000 requests in one second, one in five a write, and replies with percentiles of the reads.
// Requests go out on schedule whether or not earlier ones were answered, so a stalled server cannot hide its delay.
import { setTimeout as sleep } from 'node:timers/promises'
import { rawHttpClient } from './raw-http.mjs'

const REQUESTS = 2000
const { send, disconnect } = rawHttpClient(Number(process.argv[2]))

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
  disconnect()
  const at = share => readMs[Math.floor(readMs.length * share)]
  process.send({ p50: at(0.5), p99: at(0.99) })
})
