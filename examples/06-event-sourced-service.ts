// An HTTP service that keeps seat reservations as events. Any number of workers run this same program.
import cluster from 'node:cluster'
import { createHmac } from 'node:crypto'
import { once, setMaxListeners } from 'node:events'
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import { Server } from 'node:net'
import { json as readJson } from 'node:stream/consumers'
import { pipeline } from 'node:stream/promises'
import { setTimeout as sleep } from 'node:timers/promises'
import { aggregates, command, health, json, WalError } from 'walrus-wal'
import { shareWal } from 'walrus-wal/shared'

type Event =
  | { type: 'Registered'; email: string }
  | { type: 'Booked'; seat: string }
  | { type: 'Claimed'; by: string }
  | { type: 'Erased' }

const wal = await shareWal('customers', {
  encoding: json<Event>(),
  async onOwner(owned, signal) {
    for (; !signal.aborted; await sleep(3_600_000, undefined, { signal }))
      await owned.compact({ signal }).then(
        ({ heldBy }) => heldBy.length > 0 && console.error('erasure is waiting for', heldBy),
        error => signal.aborted || console.error('compaction failed:', error),
      )
  },
})

const customers = aggregates(wal, {
  initial: (): { email: string; seats: string[] } | undefined => undefined,
  evolve(customer, event) {
    if (event.type === 'Registered') return { email: event.email, seats: [] }
    return customer && event.type === 'Booked' ? { ...customer, seats: [...customer.seats, event.seat] } : customer
  },
})
const claims = aggregates(wal, { initial: () => '', evolve: (_, event) => (event.type === 'Claimed' ? event.by : '') })

const secret = process.env['EMAIL_SECRET'] // It must never change.
if (!secret) throw new Error('Set EMAIL_SECRET')
const emailKey = (email: string) => `email-${createHmac('sha256', secret).update(email.toLowerCase()).digest('hex')}`
const refuse = (status: number, message: string) => Object.assign(new Error(message), { status })

const register = (id: string, email: string) =>
  command(wal, async ({ load, append }) => {
    const holder = await load(claims, emailKey(email))
    if (holder === id) return // The client has repeated the request.
    if (holder || (await load(customers, id))) throw refuse(409, 'The id or the address is taken')
    append(id, { type: 'Registered', email })
    append(emailKey(email), { type: 'Claimed', by: id })
  })

const book = (id: string, seat: string) =>
  command(wal, async ({ load, append }) => {
    const customer = await load(customers, id)
    if (!customer) throw refuse(404, 'No such customer')
    if (customer.seats.includes(seat)) return
    if (customer.seats.length >= 4 || (await load(claims, seat))) throw refuse(409, 'Too many seats, or it is taken')
    append(id, { type: 'Booked', seat })
    append(seat, { type: 'Claimed', by: id })
  })

const erase = (id: string) =>
  command(wal, async ({ load, append }) => {
    const customer = await load(customers, id)
    if (!customer) return
    for (const key of [id, emailKey(customer.email), ...customer.seats])
      append(key, { type: 'Erased' }, { deletes: 'key' })
  })

const stopping = new AbortController()
setMaxListeners(0, stopping.signal)

async function sendFeed(request: IncomingMessage, response: ServerResponse): Promise<void> {
  const lastEventId = request.headers['last-event-id']
  const feed = wal.readable({ keyPrefix: 'customer-', from: 'end', as: 'sse', lastEventId, signal: stopping.signal })
  response.once('close', () => feed.destroy())
  try {
    await once(feed, 'readable') // The first comment arrives once the id is validated.
    response.writeHead(200, {
      'content-type': 'text/event-stream',
      'cache-control': 'no-store, no-transform', // Otherwise compression() in Express buffers the events,
      'x-accel-buffering': 'no', // and so does nginx.
    })
    await pipeline(feed, response)
  } catch (error) {
    const code = error instanceof WalError && error.code
    if (code === 'WAL_TRUNCATED' && !response.headersSent) throw refuse(410, 'Reload the page')
    if (code) console.error('feed failed:', error)
    response.destroy() // The client reconnects.
  }
}

async function route(request: IncomingMessage, response: ServerResponse): Promise<unknown> {
  const { method, url = '' } = request
  if (method === 'GET' && url === '/seats') return wal.keys({ prefix: 'seat-' }).toArray()
  if (method === 'GET' && url === '/feed') return sendFeed(request, response)
  if (method === 'GET' && url === '/health') return health(wal).ok ? 'ok' : Promise.reject(refuse(503, 'Unhealthy'))
  const [, id, seat] = /^\/(customer-\w{1,64})(?:\/(seat-\w{1,64}))?$/.exec(url) ?? []
  if (id && seat && method === 'PUT') return (await book(id, seat)).value
  if (!id || seat) throw refuse(404, 'No such route')
  if (method === 'GET') return (await customers.load(id)).state
  if (method === 'DELETE') return (await erase(id)).value
  const { email } = Object(await readJson(request).catch(() => undefined))
  if (method !== 'PUT' || typeof email !== 'string') throw refuse(400, 'Expected PUT with { email }')
  return (await register(id, email)).value
}

const server = createServer(async (request, response) => {
  const body = await route(request, response).catch(error => {
    if (error.status === undefined) console.error(error)
    response.statusCode = error.status ?? (error.code === 'WAL_INVALID_OPTION' ? 400 : 503)
    return { error: error.status ? error.message : error.code }
  })
  if (response.headersSent) return
  if (stopping.signal.aborted) response.setHeader('connection', 'close')
  response.setHeader('content-type', 'application/json').end(JSON.stringify(body ?? null))
})

async function stop(): Promise<void> {
  stopping.abort() // Feeds never end by themselves.
  setTimeout(() => server.closeAllConnections(), 20_000)
  // Only stops accepting. server.close() would also drop the connections whose request has not arrived yet.
  await new Promise(resolve => Server.prototype.close.call(server, resolve))
  await wal.close()
  // Returns the connections that the cluster's primary has just assigned to this worker. They would hang otherwise.
  if (cluster.worker) await once(cluster.worker.disconnect(), 'disconnect')
  process.exit(0)
}

server.listen(Number(process.env['PORT'] ?? 3000), '127.0.0.1')
for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, stop)
