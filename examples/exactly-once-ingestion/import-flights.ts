// A resumable import of 20,000 real flights. Kill it or run it again: it skips what is already stored.
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { json, openWal } from 'walrus-wal'
import { type Flight, flights } from '../support/flights.js'

const wal = await openWal('data/imported-flights', { encoding: json<Flight>() })

// The log records how many flights this producer has stored, so every import must yield the same flights in the same order.
// Give another file another id.
const source = Readable.from(flights).map((flight: Flight) => ({ key: flight.origin, data: flight }))
const sink = wal.writable({ input: 'entry', producer: { id: 'flights-2001' } })
await pipeline(source, sink)
console.log(`skipped ${sink.skippedChunks} and appended ${sink.committedEntries}`) // skipped 0 and appended 20000

await wal.close()
