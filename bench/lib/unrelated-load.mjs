// On each message, sends about 1,000 POST and 100 GET requests in one second, and replies with the median time of the latter.
import { median } from './data.mjs'
import { atRandomTimes } from './poisson.mjs'
import { rawHttpClient } from './raw-http.mjs'

const { send, disconnect } = rawHttpClient(Number(process.argv[2]))

async function sendForASecond(method, perSecond, seed) {
  const responses = []
  await atRandomTimes({ perSecond, durationMs: 1000, seed }, () => responses.push(send(method)))
  return Promise.all(responses)
}

process.on('message', async () => {
  const [unrelatedMs] = await Promise.all([sendForASecond('GET', 100, 1_000_003), sendForASecond('POST', 1000, 1)])
  disconnect()
  process.send(median(unrelatedMs))
})
