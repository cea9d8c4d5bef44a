import { withClosing } from '../../util/promises.js'
import { print, printJson, tableText } from '../support/print.js'
import type { Context } from '../support/run.js'
import type { StoredLog } from '../support/stored-log.js'

export async function run([log]: [StoredLog], { json }: { json?: boolean }, context: Context): Promise<void> {
  const stored = await withClosing(await log.follow(), reader => reader.producers())
  // A sequence has 64 bits, which most readers of JSON would round.
  const producers = stored.map(({ id, sequence }) => ({ id, sequence: String(sequence) }))
  if (json) return printJson(producers, context)

  const rows = producers.map(({ id, sequence }) => [id, sequence])
  await print(rows.length === 0 ? 'no producers\n' : tableText(['producer', 'sequence'], rows, [1]), context)
}
