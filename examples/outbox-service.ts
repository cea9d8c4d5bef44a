// The service of 07-http-outbox.ts: it takes orders and tells a webhook of each. It is killed at any moment, and started again.
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { type Entry, json, openWal } from 'walrus-wal'

type Message = { order: number; text: string }

/** The webhook will never take this message. */
class Refused extends Error {}

const [directory = '', url = '', total = ''] = process.argv.slice(2)
const encoding = json<Message>()
// One that was killed just now may have the log for another moment.
const outbox = await openWal(join(directory, 'outbox'), { encoding, lockTimeoutMs: 10_000 })
const deadLetters = await openWal(join(directory, 'dead-letters'), { encoding, lockTimeoutMs: 10_000 })

async function deliver({ index, data, headers }: Entry<Message>, signal: AbortSignal): Promise<void> {
  // What the webhook knows a message by that comes again: its index is the same as before.
  const known = { 'message-index': String(index), 'message-run': String(process.pid), ...headers }
  // A signal of its own for each request: fetch holds on to the one it is given until it is collected.
  const ownSignal = AbortSignal.any([signal, AbortSignal.timeout(5_000)])
  const response = await fetch(url, { method: 'POST', headers: known, body: JSON.stringify(data), signal: ownSignal })
  if (response.status === 422) throw new Refused(`message ${index} is refused`)
  if (!response.ok) throw new Error(`the webhook answered ${response.status}`)
}

const consumer = outbox.consumer('webhook', { checkpointIntervalMs: 50 })
const counts = { retry: 0, deadLetter: 0 }
consumer.on('retry', () => counts.retry++)
consumer.on('deadLetter', () => counts.deadLetter++)
const stop = new AbortController()
const running = consumer.run(
  async ([entry], { signal }) => {
    if (entry) await deliver(entry, signal)
  },
  {
    // Eight at a time, those of one customer in order; the position stays below the lowest one that is not delivered.
    concurrency: 8,
    key: ({ headers }) => headers?.customer ?? '',
    onError: error => (error instanceof Refused ? 'dead-letter' : 'retry'),
    retry: { attempts: 50, minDelayMs: 2, maxDelayMs: 50, jitter: true },
    deadLetter: deadLetters,
    signal: stop.signal,
  },
)

/** Orders come in all the time, also while messages are delivered. */
async function takeOrders(upTo: number): Promise<void> {
  while (outbox.lastIndex < upTo) {
    const order = outbox.lastIndex + 1
    await outbox.append({ order, text: `order ${order} is placed` }, { headers: { customer: `c${order % 13}` } })
    await sleep(2)
  }
}

const upTo = Number(total)
await Promise.race([takeOrders(upTo).then(() => consumer.waitForProcessed(upTo)), running])
stop.abort()
await running
const [info] = outbox.consumers()
console.log(JSON.stringify({ ...counts, state: info?.state, lagEntries: info?.lagEntries }))
await Promise.all([outbox.close(), deadLetters.close()])
