// Stores each record once, for a source that numbers its records and waits for an acknowledgement of each.
// - With `contiguous: true`, a record that overtakes another fails. Leave the option out if offsets have gaps, as Kafka's do.
// - A call also fails if the source reuses a number, or repeats a record that retention has deleted. Give each run of a
//   counter its own producer id and keys.
// - After any failure, retry that record, or stop.
import { json, openWal, WalError } from 'walrus-wal'

const wal = await openWal('received', { encoding: json<string>() })

/** Acknowledge the record once this resolves. Await each call before the next. */
async function storeAt(sequence: number, data: string): Promise<'stored' | 'duplicate'> {
  const key = `journal-${sequence}`
  // A full log rejects append(), so wait for space. Do not await anything else before the append.
  while (wal.status === 'paused') await wal.drained()
  try {
    await wal.append(data, { key, producer: { id: 'journal', sequence, contiguous: true } })
    return 'stored'
  } catch (error) {
    if (!(error instanceof WalError) || error.code !== 'WAL_DUPLICATE') throw error
  }

  // A counter that starts again looks like a repeat, so compare the record with the stored one.
  const stored = await wal.replay({ key }).toArray()
  if (stored.at(-1)?.data === data) return 'duplicate'
  throw new WalError('WAL_MISMATCH', `Record ${sequence} is not in the log. The source may have reused its number.`)
}

// Usage
console.log(await storeAt(1, 'tea')) // stored (first run)
console.log(await storeAt(3, 'jam').catch(error => error.code)) // WAL_MISMATCH
await wal.close()
