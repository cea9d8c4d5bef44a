// Pipes a file of readings through a bounded log, starts a new segment for each day, and keeps daily means with RxJS.
// Kill it at any moment and run it again: every reading counts once.
//
//   node 6-recorder.ts [FILE] [DIRECTORY]
//
// A line of the file looks like {"time":"2010-01-01T01:00:00Z","celsius":4.1}. Without arguments, it records a sample.
// Before Node.js 24, run it with `npx tsx`. To adapt it, see the lists at the end.
import { createReadStream, mkdirSync, writeFileSync } from 'node:fs'
import { pipeline } from 'node:stream/promises'
import { auditTime, concatMap, distinctUntilChanged, fromEvent, lastValueFrom, scan, takeUntil } from 'rxjs'
import { type Entry, json, lines, openWal, snapshotStore } from 'walrus-wal'
import { observe } from 'walrus-wal/rxjs'
import { z } from 'zod'

const SAVE_INTERVAL_MS = 100
const REPLAYED_ENTRIES = 3

const schema = z.object({ time: z.iso.datetime(), celsius: z.number() })

type Reading = z.infer<typeof schema>
type Totals = { count: number; sum: number }
type View = { lastIndex: number; days: Map<string, Totals> }

// The sample gets a log of its own, so that it never mixes with your readings.
const defaultDirectory = process.argv[2] === undefined ? 'data/sample-weather' : 'data/weather'
const [file = writeSampleFile(), directory = defaultDirectory] = process.argv.slice(2)

// 1. Open a bounded log that rotates: it starts a new file, a segment, before the first reading of each day.
//    It also rotates by size and at a restart, so a day can have several segments, but no segment has two days.

function dayOf(reading: Reading): string {
  return reading.time.slice(0, 'YYYY-MM-DD'.length)
}

// A 'data' listener starts its stream, and what flows before pipeline() is lost. So pause the stream first.
const readings = lines({ as: 'json' }).pause()
const newDay = fromEvent(readings, 'data', dayOf).pipe(distinctUntilChanged())

await using wal = await openWal(`${directory}/log`, {
  encoding: json({ schema }),
  rotation: { trigger: newDay },
  retention: { maxBytes: 256 * 1024, holdForConsumers: ['daily'] }, // The bound on disk.
  highWaterMark: 16 * 1024, // The bound in memory, in bytes.
})

// This consumer reads nothing. It only marks a position, and the log keeps every entry after that.
// When those entries fill the log, the import waits until the hold moves.
const hold = wal.consumer('daily')

// 2. Pipe the file into the log.

async function importFile(): Promise<void> {
  // Each run reads the whole file. The log counts a producer's records, and skips those that it has stored before.
  const sink = wal.writable({ producer: { id: 'readings' } })
  await pipeline(createReadStream(file), readings, sink)
}

// 3. Tail the log into a view. A snapshot saves the totals with their last index, so a restart resumes exactly there.

const snapshots = snapshotStore<View>(`${directory}/snapshots`)

// This changes the view in place, so that the rest of the program sees the current totals.
function addReading(view: View, { index, data }: Entry<Reading>): View {
  const day = dayOf(data)
  const { count, sum } = view.days.get(day) ?? { count: 0, sum: 0 }
  view.days.set(day, { count: count + 1, sum: sum + data.celsius })
  view.lastIndex = index
  return view
}

// The view keeps changing, but save() copies it at the call. The log may delete only the entries in that copy.
async function saveAndRelease(view: View): Promise<void> {
  const { position } = await snapshots.save(wal, view.lastIndex, view)
  await snapshots.prune(wal)
  await hold.seek({ position })
}

async function loadView(): Promise<View> {
  const snapshot = await snapshots.load(wal)
  const view = snapshot?.state ?? { lastIndex: 0, days: new Map() }
  // If the last run died between saving and releasing, a full log would otherwise stay full forever.
  await saveAndRelease(view)
  return view
}

const view = await loadView()
const projection = observe(wal, { from: view.lastIndex + 1 }).pipe(
  scan(addReading, view),
  auditTime(SAVE_INTERVAL_MS),
  concatMap(saveAndRelease),
)

// 4. Run the import and the projection together, until the whole file is in a snapshot. An error in either ends both.

const finished = importFile().then(() => hold.waitForCaughtUp())
await lastValueFrom(projection.pipe(takeUntil(finished)), { defaultValue: undefined })

for (const [day, { count, sum }] of view.days) {
  console.log(`${day}: ${count} readings, mean ${(sum / count).toFixed(3)} °C`)
}

// 5. Replay from an index. The view has every day, but the log has deleted the readings before its firstIndex.

const from = Math.max(wal.firstIndex, wal.lastIndex - REPLAYED_ENTRIES + 1)
for await (const { index, data } of wal.replay({ from })) {
  console.log(`entry ${index}: ${data.celsius} °C at ${data.time}`)
}

function writeSampleFile(): string {
  const path = 'data/sample-readings.ndjson'
  const sample = [
    '{"time":"2010-01-01T06:00:00Z","celsius":3.5}\n',
    '{"time":"2010-01-01T18:00:00Z","celsius":5.5}\n',
    '{"time":"2010-01-02T06:00:00Z","celsius":2}\n',
    '{"time":"2010-01-02T18:00:00Z","celsius":4}\n',
  ]
  mkdirSync('data', { recursive: true })
  writeFileSync(path, sample.join(''))
  return path
}

// To record other data, change `schema`, dayOf(), the view and addReading():
// - Keep all state in the view, as plain data, including windows that are still open. A restart loses what other
//   variables hold, and what operators such as bufferCount() or pairwise() hold.
// - To ignore an entry, only set `lastIndex` in addReading(). Behind a filter(), the hold would stop moving.
// - `readings` can be any stream of objects, such as a CSV parser. It must come directly before `sink`, or the
//   rotations come too early.
// - Sort the input by time, because every change of the day starts a segment. dayOf() runs before the schema's check.
// - Every run must produce the same records in the same order. The file may grow between runs. A file of further
//   readings needs another producer id. A corrected file needs a new directory, or its readings would count twice.
// - Leave out `producer` for a source that cannot start over, such as a socket.
//
// Before you go to production:
// - Raise the two bounds, which are tiny here. Each save writes the whole view, so raise SAVE_INTERVAL_MS too.
// - The snapshots are the only record of the deleted readings. Stop the program, and back up its whole directory.
// - A changed addReading() continues from the old totals. To compute them again, import into a new directory.
