// The tour that `npm start` runs: it kills an import, resumes it and checks the result.
// To copy the import, start from exactly-once-ingestion/import-flights.ts.
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync, writeSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { json, openWal, type Wal } from 'walrus-wal'
import { type Flight, flights } from './flights.js'

// The sizes are far below the defaults, so that this small import spans many commits and several segments.
function openFlights(directory: string) {
  return openWal(directory, { encoding: json<Flight>(), segmentMaxBytes: 512 * 1024, highWaterMark: 64 * 1024 })
}

/** Safe to run any number of times: the log records how many flights this producer has stored. */
async function importFlights(wal: Wal<Flight>) {
  const source = Readable.from(flights).map((flight: Flight) => ({ key: flight.origin, data: flight }))
  const sink = wal.writable({ input: 'entry', producer: { id: 'flights-2001' } })
  await pipeline(source, sink)
  return { skipped: sink.skippedChunks, appended: sink.committedEntries }
}

/** A projection: reads the stored flights, then follows the running import to its end. */
async function rankAirports(wal: Wal<Flight>) {
  const airports = new Map<string, { code: string; departures: number; delay: number }>()
  for await (const { index, data } of wal.tail()) {
    const airport = airports.get(data.origin) ?? { code: data.origin, departures: 0, delay: 0 }
    airport.departures++
    airport.delay += data.delay
    airports.set(data.origin, airport)

    if (index === flights.length) break
  }
  return [...airports.values()].sort((a, b) => b.departures - a.departures)
}

const format = (count: number) => count.toLocaleString('en-US')

/** Runs in a child process. It kills itself, because on a busy machine it could finish before the parent reacts. */
async function importUntilKilled(directory: string): Promise<void> {
  const wal = await openFlights(directory)
  wal.on('commit', ({ lastIndex }) => {
    if (lastIndex < 8_000) return
    writeSync(process.stdout.fd, String(lastIndex))
    process.kill(process.pid, 'SIGKILL')
  })
  await importFlights(wal)
}

async function tour(): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), 'walrus-tour-'))
  process.once('exit', () => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }))

  console.log(`1. Import ${format(flights.length)} flights into a temporary log, and kill the writer partway.`)
  const child = spawnSync(process.execPath, [process.argv[1]!, directory], { encoding: 'utf8' })
  const acknowledged = Number(child.stdout)
  assert(acknowledged > 0, `The writer ended before its kill: ${child.stderr}`)
  console.log(`   Killed with SIGKILL after ${format(acknowledged)} flights were acknowledged.`)

  console.log('\n2. Reopen the log.')
  await using wal = await openFlights(directory)
  assert(!wal.recoveryReport.clean)
  assert(wal.lastIndex >= acknowledged && wal.lastIndex < flights.length)
  console.log(`   Recovered ${format(wal.lastIndex)} flights in ${Math.ceil(wal.recoveryReport.durationMs)} ms.`)

  console.log('\n3. Run the same import again, with the same producer id.')
  const [{ skipped, appended }, airports] = await Promise.all([importFlights(wal), rankAirports(wal)])
  console.log(`   Skipped ${format(skipped)} stored flights and appended the other ${format(appended)}.`)

  console.log('\n4. Show the busiest airports, from a projection that tailed the log during the import.')
  for (const { code, departures, delay } of airports.slice(0, 5)) {
    const average = (delay / departures).toFixed(1)
    console.log(`   ${code} ${format(departures).padStart(6)} flights, average delay ${average.padStart(4)} min`)
  }

  console.log("\n5. Read one airport by key, without scanning the log: wal.replay({ key: 'SFO' })")
  const departures = await wal.replay({ key: 'SFO' }).toArray()
  assert.deepEqual(
    departures.map(entry => entry.data),
    flights.filter(flight => flight.origin === 'SFO'),
  )
  console.log(`   Found ${departures.length} flights. The last three:`)
  for (const { version, data } of departures.slice(-3)) {
    console.log(`   version ${version}: ${data.date} to ${data.destination}, delay ${data.delay} min`)
  }

  console.log('\n6. Compare the log with the source file.')
  const stored = await wal.replay().toArray()
  assert.deepEqual(
    stored.map(entry => entry.data),
    flights,
  )
  console.log(`   All ${format(stored.length)} flights match, in order. None was lost or duplicated.`)
  console.log('\nContinue with the four short programs in examples/README.md, or with docs/getting-started.md.')
}

if (process.argv[2] === undefined) await tour()
else await importUntilKilled(process.argv[2])
