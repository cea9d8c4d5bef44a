import { Readable, Writable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { from, lastValueFrom } from 'rxjs'
import type { Wal } from '../../../../src/index.js'
import { appendTo } from '../../../../src/rxjs.js'
import type { Random } from '../../../helpers/random.js'
import { sleep } from '../time.js'
import type { FilePlan, Plan } from './plan.js'

/** The id and the revision determine the other fields. A correction can move a row to another account. */
export type Row = { id: string; revision: number; account: number; cents: number }

export interface ExportFile extends Omit<FilePlan, 'rows'> {
  rows: readonly Row[]
}

export const ACCOUNTS = 3
/** Above 9, so that revisions have another order as text. */
const MAX_REVISION = 12

export function writeExports({ files, hasRisingIds }: Plan, random: Random): ExportFile[] {
  const ids: string[] = []
  const known = new Map<string, Row>()

  function nextRow(): Row {
    if (ids.length === 0 || random.chance(0.5)) {
      const serial = String(ids.length).padStart(4, '0')
      ids.push(hasRisingIds ? serial : `${random.below(1000)}-${serial}`)
      return rowOf(ids.at(-1)!)
    }
    return rowOf(random.pick(...ids))
  }

  function rowOf(id: string): Row {
    const revision = 1 + random.below(MAX_REVISION)
    const name = `${id}@${revision}`
    if (!known.has(name)) known.set(name, { id, revision, account: random.below(ACCOUNTS), cents: random.below(1e6) })
    return known.get(name)!
  }

  return files.map(file => ({ ...file, rows: Array.from({ length: file.rows }, nextRow) }))
}

export async function importFile(wal: Wal<Row>, file: ExportFile, signal: AbortSignal): Promise<void> {
  const { input = 'lines', call } = file
  const rowOf = (chunk: unknown) => (input === 'entry' ? (chunk as { data: Row }).data : (chunk as Row))
  const uniqueBy = (chunk: unknown) => rowOf(chunk).id
  // It gets the stored record, whatever the input is.
  const newestBy = ({ revision }: Row) => revision
  const options = { input, signal, uniqueBy, newestBy } as never

  const chunks = chunksOf(file)
  if (call === 'appendTo')
    await lastValueFrom(from(chunks as AsyncIterable<Row>).pipe(appendTo(wal, options)), { defaultValue: undefined })
  else if (call === 'transform') await pipeline(Readable.from(chunks), wal.transform(options), discard())
  else await pipeline(Readable.from(chunks), wal.writable(options))
}

async function* chunksOf({ rows, input, rowIntervalMs }: ExportFile): AsyncGenerator<unknown> {
  for (const data of rows) {
    if (rowIntervalMs !== undefined) await sleep(rowIntervalMs)
    if (input === undefined) yield `${JSON.stringify(data)}\n`
    else yield input === 'entry' ? { data } : data
  }
}

function discard(): Writable {
  return new Writable({ objectMode: true, write: (_entry, _encoding, callback) => callback() })
}
