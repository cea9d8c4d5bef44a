// Imports a folder of CSV exports with the columns id,time,cents into a bounded log, and keeps their total.
// Kill it at any moment and run it again: every row counts once. It needs the packages csv-parse, rxjs and zod.
//
//   node import-exports.ts FOLDER
//
// Files can overlap, and rows can be in any order, because it sorts them in memory.
// The last check needs every file that the log has imported. If you remove imported files from the folder, it can
// overlook a late row. So import only new files in that case, and remove `onInvalid`. A row that is too old then stops
// the import.
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { parse } from 'csv-parse/sync'
import { firstValueFrom } from 'rxjs'
import { json, openWal, type WalError } from 'walrus-wal'
import { scanLog } from 'walrus-wal/rxjs'
import { z } from 'zod'

const schema = z.object({ id: z.string(), time: z.iso.datetime({ offset: true }), cents: z.coerce.number() })
// Zod would convert an empty field to 0.
const CSV_OPTIONS = { columns: true, bom: true, skip_empty_lines: true, cast: (field: string) => field || undefined }

function readSales(path: string) {
  try {
    return schema.array().parse(parse(readFileSync(path), CSV_OPTIONS))
  } catch (cause) {
    throw new Error(`Cannot import ${path}`, { cause })
  }
}

const folder = process.argv[2]!
const names = readdirSync(folder).filter(name => /\.csv$/i.test(name))
const sales = names.flatMap(name => readSales(join(folder, name)))
sales.sort((a, b) => Date.parse(a.time) - Date.parse(b.time))

const wal = await openWal('sales', {
  encoding: json({ schema }),
  retention: { maxBytes: 64 * 2 ** 20, holdForConsumers: ['total'] },
})

// The view must stay subscribed during the import, because retention waits for it.
const total = scanLog(wal, 'total', {
  initial: () => ({ count: 0, cents: 0 }),
  evolve: ({ count, cents }, sale) => ({ count: count + 1, cents: cents + sale.cents }),
  revision: 1,
})
const running = total.subscribe()

// A rerun meets the rows that retention has deleted. Any other refused row stops the import.
function skipIfTooOld(error: WalError): void {
  if (error.code !== 'WAL_TRUNCATED') throw error
}

await pipeline(sales, wal.writable({ uniqueBy: sale => sale.id, timeOf: sale => sale.time, onInvalid: skipIfTooOld }))
const { count, cents } = await firstValueFrom(total)
running.unsubscribe()
await wal.close()

// A row that arrives too late is skipped like one that was counted and deleted. Only the count tells them apart.
const missing = new Set(sales.map(sale => sale.id)).size - count
if (missing > 0) throw new Error(`The total lacks ${missing} rows that came too late. Import all files into a new log.`)
console.log(`${count} sales, ${cents} cents`)
