// A log is a series of segment files. It starts a new one by size, age or entry count, or on an event of yours.
import { EventEmitter, once } from 'node:events'
import { pipeline } from 'node:stream/promises'
import { fromEvent } from 'rxjs'
import { type Entry, openWal, text } from 'walrus-wal'

const shop = new EventEmitter()
const wal = await openWal('data/till', { encoding: text(), rotation: { trigger: fromEvent(shop, 'closed') } })

async function printReceipts(sales: AsyncIterable<Entry<string>>): Promise<void> {
  for await (const { index, data } of sales) console.log(`receipt ${index}: ${data}`)
}

async function sellForADay(items: string[]): Promise<void> {
  // transform() passes each sale on once it is stored. A crash can lose a receipt, but no sale that has one.
  await pipeline(items, wal.transform(), printReceipts)

  const rotated = once(wal, 'rotate')
  shop.emit('closed')
  await rotated
}

await sellForADay(['tea', 'milk', 'honey'])
await sellForADay(['bread', 'jam'])

// A crash can lose a 'rotate' event, so list the segments if you need all of them.
// With retention, also hold them until you are done: see docs/guides/streams.md#rotation.
for (const { sealed, firstIndex, lastIndex } of wal.segments()) {
  if (sealed) console.log(`segment ${firstIndex}-${lastIndex}`) // segment 1-3, segment 4-5
}
await wal.close()
