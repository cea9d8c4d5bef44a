// A log is a series of segment files. It starts a new one by size, age or entry count, or on an event of yours.
// Here, a shop gets one segment for each day, because the log rotates whenever the shop closes.
import { EventEmitter, once } from 'node:events'
import { pipeline } from 'node:stream/promises'
import { fromEvent } from 'rxjs'
import { type Entry, openWal, text } from 'walrus-wal'

const shop = new EventEmitter()
const closingTime = fromEvent(shop, 'closed')

const wal = await openWal('data/till', {
  encoding: text(),
  rotation: { trigger: closingTime },
})

async function printReceipts(sales: AsyncIterable<Entry<string>>): Promise<void> {
  for await (const { index, data } of sales) {
    console.log(`receipt ${index}: ${data}`)
  }
}

async function sell(items: string[]): Promise<void> {
  // transform() passes each sale on only after it is stored, so every sale with a receipt survives a crash.
  await pipeline(items, wal.transform(), printReceipts)
}

async function closeShop(): Promise<void> {
  const rotated = once(wal, 'rotate')
  shop.emit('closed')
  await rotated
}

await sell(['tea', 'milk', 'honey'])
await closeShop()

await sell(['bread', 'jam'])
await closeShop()

// A sealed segment is finished: the log appends nothing more to it.
for (const { sealed, firstIndex, lastIndex } of wal.segments()) {
  if (sealed) {
    console.log(`segment ${firstIndex}-${lastIndex}`) // segment 1-3, segment 4-5
  }
}
await wal.close()

// Before you go to production
//
// - After a crash, a sale can be stored without a receipt. If every sale needs one, print them from a consumer.
// - A crash can also lose a 'rotate' event. If you must process every segment, list them with segments().
// - If you add `retention`, it can delete a segment before you have processed it.
//   To hold the segment until then, see recipes/sealed-segments.ts.
