import { type ReadModelOptions, readModel } from '../../../../src/index.js'
import type { Scene } from '../scene.js'
import { Delivery } from './reader.js'
import { apart } from './row.js'

type Database = ReadModelOptions<string>['database'] & { close(): void }

/** Node.js 20 does not have it. */
const sqlite = process.getBuiltinModule('node:sqlite') as { DatabaseSync: new (path: string) => Database } | undefined

async function catchUp(scene: Scene): Promise<void> {
  const { wal, oracle } = scene
  const database = new sqlite!.DatabaseSync(':memory:')
  database.exec('CREATE TABLE totals (total INTEGER)')
  const [delivery, committed] = [new Delivery(scene, wal), scene.upTo(wal.committedIndex)]
  try {
    await readModel(wal, 'totals', {
      database,
      tables: ['totals'],
      from: 'start',
      apply: entry => delivery.add(entry),
    }).catchUp()
  } finally {
    database.close()
  }
  delivery.assertHas(committed)
  oracle.claimStored('durable', 'the log of a read model', delivery.seen)
}

export const READ_MODEL_CALLS = sqlite === undefined ? [] : apart('readModel', () => undefined, { catchUp })
