import { join } from 'node:path'
import { readModel } from '../../src/index.js'
import { connectBuiltIn } from '../helpers/projections/sqlite-drivers.js'
import { tempDirectory } from '../helpers/temp-directory.js'

/** Builds the read model of write-start.mjs and write-start-jetstream.mjs in an empty database, and returns its sum. */
export async function rebuildAmounts(log: Parameters<typeof readModel<number | string>>[0]): Promise<number> {
  const database = connectBuiltIn(join(tempDirectory('golden-amounts'), 'amounts.db'))
  try {
    database.exec('CREATE TABLE amounts (amount INTEGER)')
    const insert = database.prepare('INSERT INTO amounts VALUES (?)')
    const amounts = readModel(log, 'amounts', {
      database,
      tables: ['amounts'],
      from: 'start',
      apply: ({ data }) => insert.run(data),
    })
    await amounts.catchUp()
    const { sum } = database.prepare('SELECT sum(amount) AS sum FROM amounts').get() as { sum: number }
    return sum
  } finally {
    database.close()
  }
}
