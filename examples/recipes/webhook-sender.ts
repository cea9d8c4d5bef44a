// Sends signed webhooks to your customers' endpoints, in order for each endpoint. docs/guides/webhooks.md explains it.
// To try it with the local endpoint under "Usage", start it with ALLOW_IPS=127.0.0.1. Leave that unset in production.
import { createHmac, randomBytes } from 'node:crypto'
import { Resolver } from 'node:dns/promises'
import { once } from 'node:events'
import { createServer } from 'node:http'
import { type AddressInfo, isIP, type LookupFunction } from 'node:net'
import { json as readJson } from 'node:stream/consumers'
import { setImmediate } from 'node:timers/promises'
import { RequestFilteringHttpAgent, RequestFilteringHttpsAgent } from 'request-filtering-agent'
import { json, openWal } from 'walrus-wal'
import { forwardToHttp, HttpError } from 'walrus-wal/http'

const DAY_MS = 24 * 3_600_000
const HOSTS_PER_TURN = 16
const SECOND_ANSWER_MS = 250

const retention = { deleteConsumed: true, holdForConsumers: ['sender'] }
const outbox = await openWal('webhooks', { encoding: json(), retention })
const deadLetter = await openWal('webhooks-dead', { encoding: json(), retention: { maxAgeMs: 30 * DAY_MS } })
const sender = outbox.consumer('sender')

// The default lookup resolves two names at a time, so a few dead name servers would delay every endpoint.
const resolver = new Resolver({ timeout: 1000, tries: 2 })
let queuedHosts = 0

// A name server drops the end of a burst, so each event loop iteration sends the queries of only a few hosts.
async function waitForTurn(): Promise<void> {
  for (let ahead = queuedHosts++; ahead >= 0; ahead -= HOSTS_PER_TURN) {
    await setImmediate()
  }
  queuedHosts--
}

async function resolveHost(host: string): Promise<{ address: string; family: number }[]> {
  await waitForTurn()

  const found: string[] = []
  const queries = [resolver.resolve4(host), resolver.resolve6(host)].map(async query => found.push(...(await query)))
  // Some name servers ignore one of the two queries, so the second answer gets only a moment.
  await Promise.any(queries).catch(({ errors }) => Promise.reject(errors[0]))
  await Promise.race([Promise.allSettled(queries), new Promise(end => setTimeout(end, SECOND_ANSWER_MS))])

  if (found.length === 0) throw new Error(`No address found for ${host}`)
  return found.map(address => ({ address, family: isIP(address) })).sort((a, b) => a.family - b.family)
}

const lookup: LookupFunction = (host, { all }, done) =>
  resolveHost(host).then(
    found => done(null, all ? found : found[0]!.address, found[0]!.family),
    error => done(error, ''),
  )

// These agents refuse internal addresses, except those in ALLOW_IPS. They close a connection that is idle for 4 s.
const allowIPAddressList = process.env['ALLOW_IPS']?.match(/[^\s,]+/g) ?? []
const agentOptions = { keepAlive: true, timeout: 4000, lookup, allowIPAddressList }
const agents = {
  http: new RequestFilteringHttpAgent(agentOptions),
  https: new RequestFilteringHttpsAgent(agentOptions),
}
const endpointRemoved = new Error('The endpoint was removed')

forwardToHttp(sender, {
  concurrency: 1024, // In order for each key. An endpoint that hangs takes one slot.
  async url([event]) {
    if (event!.version! < (await outbox.versions(event!.key!)).first) throw endpointRemoved // By deleteKey().
    return (await endpointOf(event!.key!)).url
  },
  async headers([event], { entryId, body }) {
    const id = event!.headers?.['webhook-id'] ?? entryId(event!) // A redelivered event keeps its id.
    const time = String(Math.floor(Date.now() / 1000))
    const hmac = createHmac('sha256', (await endpointOf(event!.key!)).secret).update(`${id}.${time}.${body}`)
    return { 'webhook-id': id, 'webhook-timestamp': time, 'webhook-signature': `v1,${hmac.digest('base64')}` }
  },
  agent: url => (url.protocol === 'https:' ? agents.https : agents.http),
  onError(error) {
    if (error === endpointRemoved) return 'skip'
    return { retryAfterMs: error instanceof HttpError ? (error.retryAfterMs ?? 0) : 0 } // 0 leaves only the backoff.
  },
  retry: { maxDelayMs: 300_000, jitter: 0.5 },
  maxRejectionsInRow: Infinity, // Skips the whole backlog of a removed endpoint at once.
  maxAgeMs: DAY_MS,
  deadLetter,
}).catch(error => console.error('webhooks stopped:', error))

// Without the wait, the sender could still store another dead letter for the key.
async function removeEndpoint(key: string): Promise<void> {
  const deletion = await outbox.deleteKey(key, null)
  await outbox.waitForProcessed('sender', deletion)
  await deadLetter.deleteKey(key, null)
}

async function redeliver(key: string): Promise<void> {
  // Without 'start', the read fails once the key's oldest dead letter has expired.
  for await (const { data, headers } of deadLetter.replay({ key, from: 'start' })) {
    // The letter of a deletion is not an event.
    if (headers!['walrus-deletion'] === 'true') continue
    // An event that has been redelivered before has its original id in webhook-id.
    const id = headers!['webhook-id'] ?? headers!['walrus-source-id']!
    await outbox.append(data, { key, headers: { 'webhook-id': id } })
  }
}

// Usage
const endpoint = createServer(async (request, response) => {
  console.log(await readJson(request)) // { type: 'order.placed', order: 17 }
  response.end()
})
await once(endpoint.listen(0, '127.0.0.1'), 'listening')

// The customer verifies requests with this string.
const sharedSecret = `whsec_${randomBytes(32).toString('base64')}`

// Replace this with a query of your own records.
function endpointOf(id: string): { url: string; secret: Buffer } {
  const { port } = endpoint.address() as AddressInfo
  const secret = Buffer.from(sharedSecret.slice('whsec_'.length), 'base64')
  return { url: `http://127.0.0.1:${port}/${id}`, secret }
}

await outbox.append({ type: 'order.placed', order: 17 }, { key: 'customer-7' })
await sender.waitForCaughtUp()

await removeEndpoint('customer-8')
await redeliver('customer-7')

await sender.stop()
await outbox.close()
await deadLetter.close()
endpoint.close()
