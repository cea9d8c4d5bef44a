// Pipes orders into a log, and reads them as they are stored. Run it again: the earlier orders are still there.
import { pipeline } from 'node:stream/promises'
import { setTimeout as sleep } from 'node:timers/promises'
import { json, openWal } from 'walrus-wal'

type Order = { item: string }

const wal = await openWal('data/orders', { encoding: json<Order>() })
const items = ['tea', 'milk', 'honey']

// The source can be any readable stream or iterable.
async function* takeOrders(): AsyncGenerator<Order> {
  for (const item of items) {
    await sleep(100)
    yield { item }
  }
}

// A tail reads the existing entries, then waits for new ones. Without `to`, it continues until the log closes.
async function printOrders(to: number): Promise<void> {
  for await (const { index, data } of wal.tail({ to })) console.log(index, data.item) // 1 tea, 2 milk, 3 honey
}

const reading = printOrders(wal.lastIndex + items.length)
const writing = pipeline(takeOrders(), wal.writable()) // Resolves once every order has been fsynced.
await Promise.all([reading, writing])
await wal.close()
