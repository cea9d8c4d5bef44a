// Processes every sealed segment, although a crash can lose the event 'rotate'. It lists the segments at the start and
// after each event, and moves the checkpoint of a consumer only so that retention keeps the unprocessed ones.
//
// - A segment is not a day, even if you rotate by day. For a daily result, group the entries by their own dates.
// - Move the checkpoint after each segment. If it waited for the end of a day that does not fit in
//   `retention.maxBytes`, the log would pause for good.
// - The consumer also delays compact() until the next rotation.
import { concatMap, firstValueFrom, fromEvent, startWith } from 'rxjs'
import { openWal, text } from 'walrus-wal'

const retention = { maxSegments: 4, holdForConsumers: ['segments'] }
await using wal = await openWal('data/sealed-words', { encoding: text(), rotation: { maxEntries: 2 }, retention })

// Retention keeps every segment after this checkpoint. It moves once per segment, which is not a stall.
const hold = wal.consumer('segments', { stallTimeoutMs: Infinity })

// Store this atomically with your work, and load it at the start.
let done: { index: number; position: string } | undefined

async function* countSealed() {
  for (const { sealed, lastIndex } of wal.segments()) {
    if (!sealed || lastIndex <= (done?.index ?? 0)) continue
    const position = await wal.entryId(lastIndex)
    const entries = await wal.replay({ from: done ? { position: done.position } : 'start', to: lastIndex }).toArray()
    // Do your work here, before the checkpoint releases the segment.
    done = { index: lastIndex, position }
    await hold.checkpoint(lastIndex)
    yield entries.length
  }
}

const counts = fromEvent(wal, 'rotate').pipe(startWith(null), concatMap(countSealed))

// Usage
for (const word of ['a', 'b', 'c']) await wal.append(word)
console.log(await firstValueFrom(counts)) // 2
