import { rmSync } from 'node:fs'
import { DatabaseSync } from 'node:sqlite'
import { expect, it, onTestFinished } from 'vitest'
import { copyWal } from '../../../src/extensions/admin/index.js'
import { openJetStream } from '../../../src/extensions/jetstream/open.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { health, project, type ReadableWal, type ReadModelOptions, readModel, text } from '../../../src/index.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { Gate, intercept, withoutAnnouncements } from '../../helpers/jetstream/connections.js'
import { eventually, openFollower, openWriter, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { openLog } from '../../helpers/open-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { until, walError } from '../../helpers/waiting.js'

const nats = oneServer()

/** A host with its own database. */
function host(path = ':memory:') {
  const database = new DatabaseSync(path)
  onTestFinished(() => database.close())
  database.exec('CREATE TABLE seen (entry INTEGER PRIMARY KEY)')
  const insert = database.prepare('INSERT INTO seen VALUES (?)')
  return {
    view: <T>(wal: ReadableWal<T>, options?: Partial<ReadModelOptions<T>>) =>
      readModel(wal, 'view', { database, tables: ['seen'], apply: ({ index }) => insert.run(index), ...options }),
    count: () => database.prepare('SELECT count(*) AS n FROM seen').get()!['n'],
  }
}

function counter() {
  const { view, count } = host()
  return <T>(wal: ReadableWal<T>) => view(wal).catchUp().then(count)
}

it('continues a read model in the next writer, and refuses a replaced writer', async () => {
  const name = uniqueName()
  const count = counter()
  const first = await openWriter(nats.nc, name)
  await first.appendBatch(['a', 'b'])
  expect(await count(first)).toBe(2)

  const second = await openWriter(nats.nc, name)
  await second.append('c')
  await until(() => first.status === 'failed')
  await walError(count(first), 'WAL_FAILED')
  expect(await count(second)).toBe(3)
  expect(await counter()(second)).toBe(3)
})

it('keeps a view on a follower through a takeover, and catches up without an announcement', async () => {
  const name = uniqueName()
  const first = await openWriter(nats.nc, name)
  const follower = await openFollower(withoutAnnouncements(nats.nc), name, { pollIntervalMs: 600_000 })
  const { view, count } = host()
  const model = view(follower)
  const running = model.run()

  await first.append('a').then(model.catchUp)
  expect(count()).toBe(1)
  await (await openWriter(nats.nc, name)).append('b')
  await follower.catchUp()
  await eventually(() => count() === 2)
  await Promise.all([follower.close(), running])
})

it("fails a follower's view that needs entries which retention has deleted", async () => {
  const name = uniqueName()
  const wal = await openWriter(nats.nc, name, { retention: { maxBytes: 1000 } })
  const follower = await openFollower(withoutAnnouncements(nats.nc), name, { pollIntervalMs: 600_000 })
  const behind = host()
  const model = behind.view(follower)
  const running = walError(model.run(), 'WAL_TRUNCATED')
  await wal.append('a').then(model.catchUp)

  for (let i = 0; i < 3; i++) await wal.append('x'.repeat(2000))
  await eventually(() => wal.firstIndex > 2)
  const errors = [await walError(model.catchUp(), 'WAL_TRUNCATED'), await running]
  expect([behind.count(), health(follower).ok]).toEqual([1, false])

  const empty = host().view(await openFollower(nats.nc, name))
  errors.push(await walError(empty.run(), 'WAL_TRUNCATED'), await walError(empty.catchUp(), 'WAL_TRUNCATED'))
  for (const { message } of errors) expect(message).toContain('#recover-a-view')
})

it('does not report a follower as caught up while it closes', async () => {
  const name = uniqueName()
  const wal = await openWriter(nats.nc, name)
  const gate = new Gate()
  const connection = intercept(withoutAnnouncements(nats.nc), (subject, send) =>
    subject.startsWith('$KV.') ? gate.pass().then(send) : send(),
  )
  const follower = await openFollower(connection, name, { pollIntervalMs: 600_000 })
  await wal.append('a').then(() => follower.catchUp())
  gate.isClosed = true
  const stored = follower.consumer('slow').checkpoint(1)
  await eventually(() => gate.waiting)

  await wal.append('b')
  const [catchingUp, closing] = [follower.catchUp(), follower.close()]
  await walError(catchingUp, 'WAL_CLOSED').finally(() => gate.open())
  await Promise.all([stored, closing])
})

it.each(['closed', 'fenced'])(
  'continues a missing, old or current file without a warning, after a %s writer',
  async end => {
    const name = uniqueName()
    const [a, b] = [host(), host()]
    let previous: Promise<unknown> | undefined
    for (const { view, count } of [a, b, a, a, b]) {
      const { logger, lines } = fakeLogger()
      const wal = await openWriter(nats.nc, name, { logger })
      if (previous) expect(await previous).toBe(end === 'fenced' ? 'WAL_FAILED' : undefined)

      // This wait starts first, when only the previous writer has got that far.
      const { lastIndex } = wal
      const counted = wal.waitForProcessed('view', Math.max(1, lastIndex)).then(count)
      const model = view(wal)
      expect(health(wal).reasons).toEqual([])
      previous = model.run().catch(error => error.code)
      await wal.waitForProcessed('view', await wal.append('a'))

      expect(await counted).toBeGreaterThanOrEqual(lastIndex)
      expect([count(), health(wal).ok]).toEqual([lastIndex + 1, true])
      expect(lines.filter(line => line['consumer'] === 'view')).toEqual([])
      if (end === 'closed') await wal.close()
    }
  },
)

it('neither trusts nor moves a stored checkpoint of its name', async () => {
  const name = uniqueName()
  const wal = await openWriter(nats.nc, name)
  const copied = wal.consumer('view')
  await copied.checkpoint(await wal.append('a')).then(() => copied.close())

  const model = host().view(wal)
  await walError(wal.waitForProcessed('view', 1, { timeoutMs: 1 }), 'WAL_TIMEOUT')
  const running = model.run()
  await walError(model.run(), 'WAL_CONSUMER_ACTIVE')
  await wal.waitForProcessed('view', await wal.append('b'))
  expect(wal.consumers()).toMatchObject([{ name: 'view', checkpointIndex: 2 }])
  await Promise.all([wal.close(), running])
  expect((await openFollower(nats.nc, name)).consumers()).toMatchObject([{ checkpointIndex: 1 }])
})

it.each(['catchUp', 'run'] as const)("refuses a lost view with from: 'start' that has used %s()", async call => {
  const root = tempDirectory('read-model')
  onTestFinished(() => rmSync(root, { recursive: true }))
  const wal = await openWriter(nats.nc, uniqueName())
  const modelIn = (file: string) => host(`${root}/${file}`).view(wal, { from: 'start' })
  await wal.appendBatch(['a', 'b', 'c'])
  const stopping = new AbortController()
  const first = call === 'run' ? modelIn('lost.db').run({ signal: stopping.signal }) : modelIn('lost.db').catchUp()
  if (call === 'run') await wal.waitForProcessed('view', 3)
  stopping.abort()
  await first
  await wal.truncateBefore(3, { keepHeld: false })

  expect((await walError(modelIn('new.db').catchUp(), 'WAL_TRUNCATED')).message).toContain('has run before')
  await wal.deleteConsumer('view')
  await modelIn('accepted.db').catchUp()
})

it('fails only on the hosts whose files need deleted entries', async () => {
  const name = uniqueName()
  const [missing, behind, current] = [host(), host(), host()]
  const first = await openWriter(nats.nc, name)
  await first.append('a').then(behind.view(first).catchUp)
  await first.appendBatch(['b', 'c']).then(current.view(first).catchUp)
  await first.truncateBefore(3, { keepHeld: false }).then(() => first.close())

  for (const { view } of [missing, behind]) {
    const wal = await openWriter(nats.nc, name)
    const model = view(wal)
    for (const call of [model.run, model.catchUp, () => wal.waitForProcessed('view', 3)]) {
      const error = await walError(call(), 'WAL_TRUNCATED')
      expect([error.lost, health(wal).ok]).toEqual(['before', false])
      expect(error.message).toContain('#recover-a-view')
      expect(error.message).not.toMatch(/archive|backup\.md|from: 'start'/)
    }
    await wal.close()
  }

  const { logger, lines } = fakeLogger()
  const wal = await openWriter(nats.nc, name, { logger })
  await current.view(wal).catchUp()
  expect(health(wal).reasons).toEqual([])
  await missing.view(wal, { from: 'start' }).catchUp()
  expect(lines.filter(({ level }) => level === 'error')).toMatchObject([{ consumer: 'view', firstIndex: 3 }])
})

it.each([
  ['deletes nothing afterwards', false],
  ['ends its pause', ['view']],
])('refuses retention, which %s', async (_, holdForConsumers) => {
  const clock = new ManualClock()
  const options = { encoding: text(), durability: 'quorum', retention: { maxBytes: 1000, holdForConsumers } } as const
  const wal = await openJetStream(nats.nc, uniqueName(), options, clock)
  onTestFinished(() => wal.close())
  const append = () => wal.append('x'.repeat(1000) as never)
  await append().then(append).then(append)
  if (holdForConsumers) {
    clock.advance(100)
    await eventually(() => wal.status === 'paused')
  }

  const define = async () => host().view(wal)
  expect((await walError(define(), 'WAL_UNSUPPORTED')).message).toContain('project()')
  await eventually(() => wal.status === 'open')
  for (let round = 0; round < 30; round++) await append().then(() => clock.advance(100))
  expect(wal.firstIndex).toBe(1)
})

it.each(['files', 'JetStream'])('tells a reader that is behind to keep its index in a copy on %s', async backend => {
  const onFiles = () => openLog(new SimulatedFileSystem(), { encoding: text() })
  const source = await onFiles()
  const { view } = host()
  await source.consumer('too-old').checkpoint(await source.append('a'))
  await source.appendBatch(['b', 'c']).then(view(source).catchUp)
  const position = view(source).readPosition()
  await source.appendBatch(['d', 'e']).then(() => source.truncateBefore(3, { keepHeld: false }))
  const copy = await (backend === 'files' ? onFiles() : openWriter(nats.nc, uniqueName(), { startIndex: 3 }))
  const { lostConsumers } = await copyWal(source, copy)

  const projecting = () => project(copy, 'server', { readPosition: () => position, apply: () => false })
  for (const call of [view(copy).run, view(copy).catchUp, projecting]) {
    const { message, index } = await walError(call(), 'WAL_TRUNCATED')
    expect(message).toMatch(/is at entry 3 .* ends at 5.*#recover-a-view/)
    expect(index).toBe(3)
  }

  const consuming = async () => copy.consumer('mailer', { from: { position } }).run(() => {})
  for (const call of [consuming, async () => copy.replay({ from: { position } }).toArray()]) {
    const { message } = await walError(call(), 'WAL_TRUNCATED')
    expect(message).toMatch(/Only if copyWal.. has copied entry 3 .*continue at index 4/)
    expect(message).not.toContain('backup.md')
  }

  // A consumer that had lost entries in the original must not skip them in the copy without a word.
  if (lostConsumers.length === 0)
    await walError(
      copy.consumer('too-old').run(() => expect.fail('skipped'), { onError: () => 'stop' }),
      'WAL_TRUNCATED',
    )
  await Promise.all([source.close(), copy.close()])
})
