// Pipes the new entries of one log into another, and repeats its deletions there. A producer stores the source's index
// atomically with each entry, so the next run continues after a crash, and after a restore or truncation of the target.
// - If retention has deleted entries that were not piped yet, the pipeline fails with WAL_TRUNCATED. Do not continue
//   after the gap, because it may have contained deletions. Pipe into a new target.
// - After a restore, truncateAfter() or reset() of the source, it fails with WAL_TRUNCATED and `lost: 'after'`. Pipe into
//   a new target then too.
// - Set `deletes` on every entry that has a `firstVersion`, and on no others. It applies to all earlier entries of that
//   key in the target, including those from other sources.
// - If you remove `firstVersion`, or filter such an entry out, the deleted entries stay readable in the target.
// - The same rules apply to an NDJSON export that you read back with `lines({ as: 'json' })` and `input: 'entry'`. With
//   `input: 'lines'` or `walrus-wal append`, each whole line becomes a payload without its key, so no deletion applies.
import { pipeline } from 'node:stream/promises'
import { type Entry, isDeletion, openWal, text } from 'walrus-wal'

await using source = await openWal('piped-source', { encoding: text() })
await using target = await openWal('piped-target', { encoding: text() })
await source.append('ada@example.org', { key: 'person-7' })
await source.deleteKey('person-7', 'erased')

async function* repeatDeletions(entries: AsyncIterable<Entry<string>>) {
  for await (const entry of entries) {
    if (entry.firstVersion === undefined) yield entry
    else yield { ...entry, deletes: isDeletion(entry) ? 'key' : 'earlier' }
  }
}

const producer = { id: 'piped-source', sequence: (entry: unknown) => (entry as Entry<string>).index }
const last = Number((await target.lastSequence(producer.id)) ?? source.firstIndex - 1)
const to = source.committedIndex

// A restored source reuses its indexes. So the target also keeps a mark: a producer whose id has the source's position at `to`.
const prefix = `${producer.id}@`
const mark = to > last ? prefix + (await source.entryId(to)) : undefined
const earlierMarks = (await target.producers()).filter(({ id }) => id.startsWith(prefix) && id !== mark)
for (const { id, sequence } of earlierMarks) {
  // This read fails if the source no longer has the history that was piped.
  if (sequence >= last) await source.replay({ from: { position: id.slice(prefix.length) }, limit: 1 }).toArray()
}

if (mark) {
  await pipeline([{ entries: [], producer: { id: mark, sequence: to } }], target.writable({ input: 'batch' }))
  for (const { id } of earlierMarks) await target.deleteProducer(id)
  await pipeline(
    source.readable({ from: last + 1, to }),
    repeatDeletions,
    target.writable({ input: 'entry', producer }),
  )
}
console.log((await target.replay({ key: 'person-7' }).toArray()).length) // 0
