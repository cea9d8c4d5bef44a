// Imports a folder of CSV and NDJSON exports with the fields id, time, cents and updated, and keeps their total.
// Files can overlap, correct each other and come in any order. Kill it at any moment and run it again: the newest
// version of each sale counts once. It needs the packages csv-parse, rxjs and zod.
//
//   node import-exports.ts FOLDER
//
// It reports each row or file that it cannot import on one line, imports the rest, and then exits with 1.
// Correct those, and run it again. To adapt it, see the list at the end.
import { createReadStream, readdirSync } from 'node:fs'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { pipeline } from 'node:stream/promises'
import { type InfoRecord, type Options, parse } from 'csv-parse'
import { firstValueFrom } from 'rxjs'
import { json, openWal, type WalError } from 'walrus-wal'
import { scanLog } from 'walrus-wal/rxjs'
import { z } from 'zod'

// 1. Describe a sale. The schema gives each value one form, so that the copies of a sale are equal in every format.

/** The offset of a time that has none, as spreadsheets save it. */
const DEFAULT_OFFSET = 'Z'

/** Accepts a space before the time, and the offsets +02 and +0200, as databases export them. */
function toIsoSpelling(time: string): string {
  return time
    .replace(' ', 'T')
    .replace(/(T.+[+-]\d\d)$/, '$1:00')
    .replace(/(T.+[+-]\d\d)(\d\d)$/, '$1:$2')
}

function toUtc(time: string): string {
  const hasOffset = /(Z|[+-]\d\d:\d\d)$/.test(time)
  return new Date(hasOffset ? time : time + DEFAULT_OFFSET).toISOString()
}

const instant = z
  .string()
  .transform(toIsoSpelling)
  .pipe(z.iso.datetime({ offset: true, local: true, error: 'must be a time such as 2026-01-31 06:00:00' }))
  .transform(toUtc)

// z.coerce.number() would read an empty cell as 0, and a thousand that is written as 1.000 as 1.
const WHOLE_NUMBER = /^[+-]?\d+(\.00?)?$/
// R writes 100000 as 1e+05. A spreadsheet rounds what it saves with E+11 or more, so such a cell is refused.
const WITH_EXPONENT = /^[+-]?\d+(\.\d+)?(e\+?\d+|E\+?(0?\d|10))$/
const digits = z
  .string()
  .refine(cell => WHOLE_NUMBER.test(cell) || WITH_EXPONENT.test(cell), 'must be a whole number without separators')
const integer = z.union([z.int(), digits.transform(Number).pipe(z.int())], 'must be a whole number')

const schema = z.object({
  id: z.string().regex(/^[\w-]+$/, 'must have only the characters A-Z, a-z, 0-9, _ and -'),
  time: instant,
  cents: integer,
  updated: instant,
})

type Row = z.input<typeof schema>
type Sale = z.output<typeof schema>

// 2. Open the log and its view. There is no retention, because any file can repeat or correct any earlier sale.

const wal = await openWal('sales', { encoding: json({ schema }) })

const total = scanLog(wal, 'total', {
  initial: () => ({ count: 0, cents: 0 }),
  evolve: ({ count, cents }, sale) => ({ count: count + 1, cents: cents + sale.cents }),
  undo: ({ count, cents }, sale) => ({ count: count - 1, cents: cents - sale.cents }),
  revision: 1,
})
const running = total.subscribe()

// 3. Stream each file into the log.

const newestOfEachSale = { uniqueBy: (row: Row) => row.id, newestBy: (sale: Sale) => sale.updated }

function report(place: string, error: Error): void {
  console.error(`${place}: ${error.message}`)
  process.exitCode = 1
}

async function importNdjson(path: string): Promise<void> {
  const onInvalid = (error: WalError) => report(`${path}:${error.line}`, error)
  await pipeline(createReadStream(path), wal.writable({ ...newestOfEachSale, input: 'lines', onInvalid }))
}

/** The header's first separator. If the parser accepted all three, it would split a cell such as `Smith, Ann`. */
async function delimiterOf(path: string): Promise<string> {
  const start = await text(createReadStream(path, { end: 4096 }))
  return /[,;\t]/.exec(start)?.[0] ?? ','
}

function checkHeader(header: (string | null)[]): string[] {
  const names = header.map(name => name?.toLowerCase() ?? '')
  for (const field of Object.keys(schema.shape)) {
    const count = names.filter(name => name === field).length
    if (count !== 1) throw new Error(`The first row must name the column "${field}" once: ${JSON.stringify(header)}`)
  }
  return names
}

function cleanCell(cell: string, { lines }: { lines: number }): string | null {
  // The parser puts this character in place of bytes that it cannot decode.
  if (cell.includes('\uFFFD')) throw new Error(`Line ${lines} is not UTF-8. Save the file as "CSV UTF-8".`)
  return cell.trim() || null
}

const CSV_OPTIONS: Options = {
  bom: true,
  record_delimiter: ['\r\n', '\n', '\r'],
  trim: true,
  skip_empty_lines: true,
  skip_records_with_empty_values: true,
  // Such a row gets `info.error`. A misplaced quote still fails the file, because it hides where the next rows start.
  relax_column_count: true,
  columns: checkHeader,
  cast: cleanCell,
  info: true,
}

async function importCsv(path: string): Promise<void> {
  const parser = parse({ ...CSV_OPTIONS, delimiter: await delimiterOf(path) })

  // The parser reads ahead of the log, so its current line is not that of a refused row.
  const lineOf = new WeakMap<Row, number>()
  async function* noteLines(parsed: AsyncIterable<{ record: Row; info: InfoRecord }>) {
    for await (const { record, info } of parsed) {
      lineOf.set(record, info.lines)
      if (info.error) report(`${path}:${info.lines}`, info.error)
      else yield record
    }
  }

  const onInvalid = (error: WalError, row: Row) => report(`${path}:${lineOf.get(row)}`, error)
  await pipeline(createReadStream(path), parser, noteLines, wal.writable({ ...newestOfEachSale, onInvalid }))
}

async function importFile(path: string): Promise<void> {
  if (/\.(csv|tsv)$/i.test(path)) await importCsv(path)
  else if (/\.(ndjson|jsonl)$/i.test(path)) await importNdjson(path)
  else throw new Error('Only .csv, .tsv, .ndjson and .jsonl files are imported.')
}

const folder = process.argv[2]!
const visibleNames = readdirSync(folder).filter(name => !name.startsWith('.'))
for (const name of visibleNames) {
  const path = join(folder, name)
  await importFile(path).catch(error => report(`Cannot import ${path}`, error))
}

// 4. Print the total, and close.

const { count, cents } = await firstValueFrom(total)
console.log(`${count} sales, ${cents} cents`)

running.unsubscribe()
await wal.close()

// To import other data, change `schema`, newestOfEachSale and the view:
// - If an id has several fields, let uniqueBy return a list: [row.shop, row.number].
// - Let the pattern of `id` match only your ids. A spreadsheet saves 007 as 7, which would count as another sale.
// - Name the fields in lowercase, because checkHeader() lowercases the names of the columns.
// - An empty cell is null. If a column can be empty, such as `updated` before a correction, add .nullable() to it.
// - `undo` must take back exactly what `evolve` has added, so keep sums in whole numbers.
// - Put only finished files into the folder. A row that is cut short can still be valid.
