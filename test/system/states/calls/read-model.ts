import { type ReadModel, type ReadModelOptions, readModel } from '../../../../src/index.js'
import { check } from '../oracle.js'
import type { Scene } from '../scene.js'
import { newRun, processed, supervise, waitByName } from './consumer.js'
import { apart, type Rows, waitsFor } from './row.js'

type Database = ReadModelOptions<string>['database']

interface Subject extends ReturnType<typeof newRun> {
  model: ReadModel
  stopping: AbortController
}

const NAME = 'totals'

/** Node.js 20 does not have it. */
const sqlite = process.getBuiltinModule('node:sqlite') as
  | { DatabaseSync: new (path: string) => Database & { close(): void } }
  | undefined

function create(scene: Scene): Subject {
  const { wal, oracle } = scene
  const database = new sqlite!.DatabaseSync(':memory:')
  database.exec('CREATE TABLE totals (total INTEGER)')
  oracle.later(async () => database.close())

  const run = newRun(scene, wal)
  const model = readModel(wal, NAME, {
    database,
    tables: ['totals'],
    from: 'start',
    // It gets only the key, so the oracle names the write. For the next entry of a deleted key, `apply` follows.
    onDelete(key) {
      const after = run.delivery.seen.at(-1)?.index ?? wal.firstIndex - 1
      const writes = oracle.writes.filter(write => !write.isEmpty && write.key === key && write.index === after + 1)
      run.delivery.seen.push(...writes.slice(-1))
    },
    apply(entry) {
      if (entry.firstVersion !== undefined) run.delivery.seen.pop()
      // run() would retry an error that is thrown here.
      void scene.start('apply', () => {
        run.delivery.add(entry)
        oracle.claimSeen('durable', run.delivery.seen.at(-1)!)
      })
    },
  })
  return { ...run, model, stopping: new AbortController() }
}

const keepCurrent = (scene: Scene, subject: Subject) =>
  supervise(scene, scene.wal, subject, subject.model.run({ signal: subject.stopping.signal }))

async function createRunning(scene: Scene): Promise<Subject & { done: Promise<unknown> }> {
  const subject = create(scene)
  const done = scene.start('run', () => keepCurrent(scene, subject), 'close')
  await scene.disk.idle()
  return Object.assign(subject, { done })
}

export const READ_MODEL = {
  run: waitsFor('close', keepCurrent),
  catchUp: (scene, subject) => processed(scene, subject, scene.wal.committedIndex, subject.model.catchUp()),
  compact: (scene, subject) => processed(scene, subject, scene.wal.committedIndex, subject.model.compact()),
} satisfies Rows<Subject>

export const RUNNING_READ_MODEL = {
  catchUp: READ_MODEL.catchUp,
  readPosition(_, { model, delivery }) {
    const index = Number.parseInt(model.readPosition(), 10)
    check(index === delivery.seen.at(-1)?.index, `the position ${index} is not that of the last applied entry`)
  },
  waitForProcessed: waitByName(NAME),
  abort(_, subject) {
    subject.isStopping = true
    subject.stopping.abort()
    return subject.done
  },
} satisfies Rows<Awaited<ReturnType<typeof createRunning>>>

export const READ_MODEL_CALLS =
  sqlite === undefined
    ? []
    : [...apart('readModel', create, READ_MODEL), ...apart('running readModel', createRunning, RUNNING_READ_MODEL)]
