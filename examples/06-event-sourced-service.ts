// An HTTP service that keeps customers' balances as events. Any number of workers run this same program.
import cluster from 'node:cluster'
import { once, setMaxListeners } from 'node:events'
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import { Server } from 'node:net'
import { json as readJson } from 'node:stream/consumers'
import { pipeline } from 'node:stream/promises'
import { setTimeout as sleep } from 'node:timers/promises'
import { aggregates, health, json, type Wal, WalError } from 'walrus-wal'
import { shareWal } from 'walrus-wal/shared'

type Event = { type: 'Registered'; name: string } | { type: 'Booked'; id: string; cents: number } | { type: 'Erased' }
type Customer = { name: string; cents: number; bookings: string[] }

const wal = await shareWal('customers', { encoding: json<Event>(), onOwner: compactHourly })

function evolve(customer: Customer | undefined, event: Event): Customer | undefined {
  if (event.type === 'Registered') return { name: event.name, cents: 0, bookings: [] }
  if (event.type === 'Erased' || customer === undefined) return undefined
  return { ...customer, cents: customer.cents + event.cents, bookings: [...customer.bookings, event.id] }
}

const customers = aggregates(wal, { initial: (): Customer | undefined => undefined, evolve })
const refuse = (status: number, message: string) => Object.assign(new Error(message), { status })

function register(key: string, name: unknown) {
  if (typeof name !== 'string') throw refuse(400, 'Expected { name }')
  return customers.update(key, customer => {
    if (customer && customer.name !== name) throw refuse(409, 'This id is taken')
    return customer ? [] : [{ type: 'Registered', name }]
  })
}

function book(key: string, id: unknown, cents: unknown) {
  if (typeof id !== 'string' || typeof cents !== 'number' || !Number.isSafeInteger(cents))
    throw refuse(400, 'Expected { id, cents }')
  return customers.update(key, customer => {
    if (customer === undefined) throw refuse(404, 'No such customer')
    if (customer.bookings.includes(id)) return [] // The client has repeated the request.
    if (customer.cents + cents < 0) throw refuse(409, 'Insufficient funds')
    return [{ type: 'Booked', id, cents }]
  })
}

const balances = new Map<string, number>()
let nextIndex = 1

async function queryBalances(): Promise<Record<string, number>> {
  const entries = wal.replay({ keyPrefix: 'customer-', from: nextIndex })
  for await (const { index, key, data } of entries) {
    if (index < nextIndex) continue // A concurrent query has applied it.
    if (data.type === 'Erased') balances.delete(key!)
    else balances.set(key!, data.type === 'Booked' ? (balances.get(key!) ?? 0) + data.cents : 0)
    nextIndex = index + 1
  }
  nextIndex = Math.max(nextIndex, entries.nextIndex) // Do not scan other categories again.
  return Object.fromEntries(balances)
}

const stopping = new AbortController()
setMaxListeners(0, stopping.signal)

async function sendFeed(request: IncomingMessage, response: ServerResponse): Promise<void> {
  const lastEventId = request.headers['last-event-id']
  const feed = wal.readable({ keyPrefix: 'customer-', from: 'end', as: 'sse', lastEventId, signal: stopping.signal })
  response.once('close', () => feed.destroy())
  try {
    await once(feed, 'readable') // The first comment arrives once the id is validated.
    response.writeHead(200, { 'content-type': 'text/event-stream', 'cache-control': 'no-store' })
    await pipeline(feed, response)
  } catch (error) {
    const code = error instanceof WalError && error.code
    if (code === 'WAL_TRUNCATED' && !response.headersSent) throw refuse(410, 'Reload the page')
    if (code) console.error('feed failed:', error)
    response.destroy() // An EventSource reconnects after this, but gives up after an error status.
  }
}

async function erase(key: string): Promise<void> {
  await wal.deleteKey(key, { type: 'Erased' })
}

async function compactHourly(owned: Wal<Event>, signal: AbortSignal): Promise<void> {
  while (!signal.aborted) {
    await owned.compact({ signal }).catch(error => signal.aborted || console.error('compaction failed:', error))
    await sleep(3_600_000, undefined, { signal })
  }
}

async function route(request: IncomingMessage, response: ServerResponse): Promise<unknown> {
  const { method, url = '' } = request
  if (method === 'GET' && url === '/balances') return queryBalances()
  if (method === 'GET' && url === '/feed') return sendFeed(request, response)
  if (method === 'GET' && url === '/health') {
    const { ok, reasons } = health(wal)
    if (!ok) throw refuse(503, reasons.join(' '))
    return 'ok'
  }
  const key = /^\/(customer-\w{1,64})$/.exec(url)?.[1]
  if (key === undefined) throw refuse(404, 'No such path')
  if (method === 'GET') return (await customers.load(key)).state
  if (method === 'DELETE') return erase(key)
  const { name, id, cents } = Object(await readJson(request).catch(() => undefined))
  if (method === 'PUT') return (await register(key, name)).state
  if (method === 'POST') return (await book(key, id, cents)).state
  throw refuse(405, 'No such method')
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
  stopping.abort()
  setTimeout(() => server.closeAllConnections(), 20_000)
  // Only stops accepting. server.close() would also drop the connections whose request has not arrived yet.
  await new Promise(resolve => Server.prototype.close.call(server, resolve))
  await wal.close()
  // Returns the connections that the cluster's primary has just assigned to this worker. They would hang otherwise.
  if (cluster.worker) await once(cluster.worker.disconnect(), 'disconnect')
  process.exit(0)
}

await queryBalances()
server.listen(Number(process.env['PORT'] ?? 3000), '127.0.0.1')
for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, stop)
