import { readFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { pipeline } from 'node:stream/promises'
import { jetstreamManager } from '@nats-io/jetstream'
import { beforeAll, expect, it, onTestFinished } from 'vitest'
import { openJetStreamWal } from '../../src/extensions/jetstream/index.js'
import { health, json, openWal, readModel, type Wal } from '../../src/index.js'
import { ModelView } from '../event-sourcing/projections/model-view.js'
import { uniqueName } from '../extensions/jetstream/helpers.js'
import { oneServer } from '../extensions/jetstream/one-server.js'
import { runNode } from '../helpers/process.js'
import { assertBuildIsFresh, fromRoot } from '../helpers/project.js'
import { walError } from '../helpers/waiting.js'
import { range } from '../system/contract/fixture.js'
import { workingDirectory } from './harness.js'

const nats = oneServer()
beforeAll(assertBuildIsFresh)

const encoding = json()
const upload = (wal: Wal<unknown>, count: number) =>
  pipeline(
    range(1, count).map(n => `${n}`.repeat(5000)),
    wal.writable({ producer: { id: 'upload' } }),
  )

/** Catches a view up, and returns the indexes that it has applied. */
async function applied(wal: Wal<unknown>, file: string, name: string) {
  const database = new DatabaseSync(file)
  try {
    database.exec(`PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS ${name} (entry)`)
    const add = database.prepare(`INSERT INTO ${name} VALUES (?)`)
    await readModel(wal, name, { database, tables: [name], apply: ({ index }) => add.run(index) }).catchUp()
    return database.prepare(`SELECT entry FROM ${name}`).all().flatMap(Object.values)
  } finally {
    database.close()
  }
}

/** A log of 101 entries, with the view 'behind' at 40, the consumer 'mail' at 70, and the view 'level' at the end. */
async function application() {
  const { file, move, openCopy } = destination()
  const source = await openWal(join(file, '../log'), { encoding })
  onTestFinished(() => source.close())
  await upload(source, 40)
  await applied(source, file, 'behind')
  await upload(source, 100)
  await source.append('tea', { key: 'request-7', expectedVersion: 0 })
  await applied(source, file, 'level')
  await using mail = source.consumer('mail')
  await mail.checkpoint(70)
  return { source, file, move, openCopy }
}

/** Moves the directory 'log' beside `file`. */
function destination() {
  const [cwd, name] = [workingDirectory(), uniqueName()]
  const file = join(cwd, 'views.db')
  async function move({ more = [] as string[], preload = '' } = {}) {
    const flags = ['--experimental-strip-types', '--import', `data:text/javascript,${encodeURIComponent(preload)}`]
    const args = [fromRoot('examples', 'three-hosts/move.ts'), `127.0.0.1:${nats.server.port}`, 'log', name, 'views.db']
    const outcome = await runNode([...flags, ...args, ...more], { cwd, timeoutMs: 60_000 })
    return { ...outcome, file: join(cwd, /moved-\S+/.exec(outcome.output)?.[0] ?? '') }
  }
  const openCopy = () => openJetStreamWal(nats.nc, name, { encoding, durability: 'disk', createIfMissing: false })
  return { file, move, openCopy }
}

async function expectCompleteMove({ move, openCopy }: Awaited<ReturnType<typeof application>>) {
  const { ended, output, file } = await move()
  expect(ended, output).toBe(0)

  await using copy = await openCopy()
  await walError(copy.append('tea', { key: 'request-7', expectedVersion: 0 }), 'WAL_WRONG_EXPECTED_VERSION')
  await upload(copy, 102)
  for (const view of ['behind', 'level']) expect(await applied(copy, file, view)).toEqual(range(1, 103))
  expect(copy.consumers()).toMatchObject([{ name: 'mail', checkpointIndex: 70 }])
  expect(health(copy).reasons).toEqual([])
}

const refusal = (text: string) => ({ ended: 1, output: expect.stringContaining(text) })

it.for([1, 20, 41])('moves the keys, producers, consumers and views of a log that starts at %i', async firstIndex => {
  const app = await application()
  await app.source.truncateBefore(firstIndex)
  await app.source.close()
  const original = readFileSync(app.file)
  await expectCompleteMove(app)
  expect(readFileSync(app.file).equals(original)).toBe(true)
})

it('moves a log whose entries have all been deleted, once the view that lacks some is left out', async () => {
  const { source, move, openCopy } = await application()
  await source.deleteConsumer('mail')
  await source.truncateBefore(102)
  await source.close()
  expect(await move()).toMatchObject(refusal("The view 'behind' cannot continue"))
  const { ended, output, file } = await move({ more: ['--skip', 'behind'] })
  expect(ended, output).toBe(0)

  await using copy = await openCopy()
  await upload(copy, 101)
  expect(await applied(copy, file, 'level')).toEqual(range(1, 102))
  await walError(applied(copy, file, 'behind'), 'WAL_TRUNCATED')
})

it('creates the log with the limit of --max-bytes', async () => {
  const { source, move, openCopy } = await application()
  await source.close()
  expect(await move({ more: ['--max-bytes', '2000000'] })).toMatchObject({ ended: 0 })
  await using copy = await openCopy()
  const { streams } = await jetstreamManager(nats.nc)
  expect((await streams.info(`WAL_${basename(copy.directory)}`)).config.max_bytes).toBe(2_000_000)
})

it('moves several databases, without the checkpoints of their views', async () => {
  const { source, file, move, openCopy } = await application()
  await applied(source, join(file, '../other.db'), 'other')
  for (const view of ['level', 'other']) await source.consumer(view).checkpoint(101)
  await source.close()
  const { ended, output } = await move({ more: ['other.db'] })
  expect(ended, output).toBe(0)

  await using copy = await openCopy()
  expect(copy.consumers()).toMatchObject([{ name: 'mail' }])
  expect(await applied(copy, join(file, '..', /moved-\S+other\.db/.exec(output)![0]), 'other')).toEqual(range(1, 101))
})

async function catchUp(view: ModelView, wal: Wal<unknown>) {
  const run = view.start(wal as Wal<string>, 'server')
  await run.caughtUp()
  await run.stop()
}

it('converts the position of a project() view that is behind', async () => {
  const { source, move, openCopy } = await application()
  const view = new ModelView()
  await catchUp(view, source)
  await upload(source, 110)
  await source.truncateBefore(20)
  await source.close()
  const { ended, output } = await move({ more: ['--position', view.position!] })
  expect(ended, output).toBe(0)

  await using copy = await openCopy()
  await walError(catchUp(view, copy), 'WAL_TRUNCATED')
  view.history.at(-1)!.position = /In your database, replace \S+ with (\S+)/.exec(output)![1]!
  await catchUp(view, copy)
  expect(view.indexes).toEqual(range(1, 111))
})

it('refuses a position whose entry was replaced, before it copies anything', async () => {
  const { source, move, openCopy } = await application()
  const position = await source.entryId(await source.append('milk'))
  await source.truncateAfter(101)
  await source.append('coffee')
  await source.close()
  expect(await move({ more: ['--position', position] })).toMatchObject(refusal(`${position} cannot continue`))
  await walError(openCopy(), 'WAL_NOT_FOUND')
})

it('does not report success if a consumer has lost its place', async () => {
  const { source, move } = await application()
  await source.consumer('mail').checkpoint(await source.append('milk'))
  await source.truncateAfter(101)
  await source.close()
  const outcome = await move()
  expect(outcome).toMatchObject(refusal("Repair the consumer 'mail'"))
  expect(outcome.output).not.toContain('continue at index 103')
})

it('moves a database that has recorded a failed sync', async () => {
  const app = await application()
  await app.source.close()
  const database = new DatabaseSync(app.file)
  database.exec("INSERT INTO walrus_position VALUES ('.failed-sync', '[]', '', NULL)")
  database.close()
  await expectCompleteMove(app)
})

it('moves the backup of a trimmed JetStream log with its view, and without a deleted key', async () => {
  const { file, move, openCopy } = destination()
  await using original = await openJetStreamWal(nats.nc, uniqueName(), { encoding, durability: 'disk' })
  await original.append('tea')
  await original.append('secret', { key: 'ada' })
  await original.deleteKey('ada', 'deleted')
  await applied(original, file, 'level')
  await original.truncateBefore(2)
  await original.backup(join(file, '../log'))
  const { ended, output, file: movedFile } = await move()
  expect(ended, output).toBe(0)

  await using copy = await openCopy()
  await walError(copy.get(2), 'WAL_ERASED')
  await copy.append('milk')
  expect(await applied(copy, movedFile, 'level')).toEqual(range(1, 4))
})

it('can be repeated after a kill during the copy, a kill between two views, and a success', async () => {
  const app = await application()
  await app.source.truncateBefore(20)
  await app.source.close()
  const killAtCall = (module: string, method: string, condition: string) => `
    const { prototype } = ${module}
    const original = prototype.${method}
    prototype.${method} = function (...args) {
      if (${condition}) process.kill(process.pid, 'SIGKILL')
      return original.apply(this, args)
    }`
  for (const preload of [
    killAtCall("(await import('node:net')).Socket", 'write', 'this.bytesWritten > 100_000'),
    killAtCall("(await import('node:sqlite')).StatementSync", 'run', "args[1] === 'level'"),
  ])
    expect(await app.move({ preload })).toMatchObject({ ended: 'SIGKILL' })
  expect(await app.move()).toMatchObject({ ended: 0 })
  await expectCompleteMove(app)
})

it('refuses a view whose entries were replaced, before it copies anything', async () => {
  const { source, move, openCopy } = await application()
  await source.truncateAfter(100)
  await source.append('milk')
  await source.close()
  expect(await move()).toMatchObject(refusal("The view 'level' cannot continue"))
  await walError(openCopy(), 'WAL_NOT_FOUND')
})

it('refuses a log, a database or a destination that is in use', async () => {
  const { source, file, move, openCopy } = await application()
  expect(await move()).toMatchObject(refusal('WAL_LOCKED'))
  await source.close()

  const reader = new DatabaseSync(file)
  reader.exec('SELECT * FROM level')
  expect(await move()).toMatchObject(refusal('database is locked'))
  reader.close()

  await move()
  const host = await openCopy()
  expect(await move()).toMatchObject(refusal('WAL_LOCKED'))
  await host.append('milk')
  await host.close()
  expect(await move()).toMatchObject(refusal('WAL_MISMATCH'))
})
