// What must be true of the application on a damaged, a restored and a repaired log. Each check throws if it is not.
import assert from 'node:assert/strict'
import { copyFileSync } from 'node:fs'
import { verifyWal } from '../../../src/extensions/admin/index.js'
import { directoryStore, shipWal } from '../../../src/extensions/ship/index.js'
import { type Entry, followWal, openWal, type RepairReport, type Wal, WalError } from '../../../src/index.js'
import { type Application, consume, copy, encoding, type Item, logger, openView } from './application.js'
import { erasedOnDisk, fingerprint } from './damage.js'

function assertNone(found: readonly unknown[], problem: string): void {
  assert.ok(found.length === 0, `${problem}: ${found.length}, from ${found[0]} to ${found.at(-1)}`)
}

const indexesOf = (entries: readonly { index: number }[]) => entries.map(({ index }) => index)
const range = (first: number, last: number) => Array.from({ length: last - first + 1 }, (_, i) => first + i)
const sequenceOf = async (wal: Wal<Item>) => Number((await wal.lastSequence('import')) ?? 0)

async function withLog<R>(app: Application, directory: string, work: (wal: Wal<Item>) => Promise<R>): Promise<R> {
  const wal = await openWal(directory, app.options)
  return work(wal).finally(() => wal.close().catch(() => {}))
}

/** Replays the log, checks each entry, and returns them with the indexes that are absent but not erased. */
async function replay(app: Application, wal: Wal<Item>, { skipGaps = false } = {}) {
  const read: Entry<Item>[] = await wal.replay({ skipGaps }).toArray()
  for (const { index, data, key, version } of read) {
    const truth = app.entries[index - 1]
    assert.deepEqual([data, key, version], [truth?.data, truth?.key, truth?.version], `entry ${index} differs`)
  }
  const kept = new Set(indexesOf(read))
  return { read, absent: indexesOf(app.live).filter(index => !kept.has(index) && !app.erased.has(index)) }
}

/** The log has everything that was acknowledged. */
async function assertComplete(app: Application, wal: Wal<Item>): Promise<Entry<Item>[]> {
  const { read, absent } = await replay(app, wal)
  assertNone(absent, 'entries are lost silently')
  for (const [key, version] of app.versions) assert.equal(await wal.version(key), version, `the version of ${key}`)
  assert.equal(await sequenceOf(wal), app.batches.length, "the producer's sequence")
  return read
}

function assertDelivered(name: string, delivered: readonly number[], due: readonly number[]): void {
  assertNone(
    due.filter(index => !delivered.includes(index)),
    `${name} skips entries`,
  )
}

async function assertMailerContinues(app: Application, wal: Wal<Item>, read: Entry<Item>[]): Promise<void> {
  const due = indexesOf(read).filter(index => index > app.readTo.mailer && !app.erased.has(index))
  assertDelivered('the consumer', await consume(wal, 'mailer', { skipGaps: true }), due)
}

/** Starts the service on the damaged log, as a supervisor would. It may fail with a WalError, which is returned. */
export function checkDamaged(app: Application, directory: string): Promise<WalError | undefined> {
  return withLog(app, directory, async wal => {
    const read = await assertComplete(app, wal)
    assertNone(
      indexesOf(read).filter(index => app.erased.has(index)),
      'erased entries are back',
    )
    await assertMailerContinues(app, wal, read)
    return undefined
  }).catch(error => (error instanceof WalError ? error : Promise.reject(error)))
}

/** After `ship --once` and a promotion, everything continues as if nothing had happened. */
export async function checkRestored(app: Application, directory: string, archive: string): Promise<void> {
  assert.deepEqual((await verifyWal(directory)).findings, [])
  await withLog(app, directory, async wal => {
    const read = await assertComplete(app, wal)
    await withView(app, wal, async view => {
      await view.model.catchUp()
      const deleted = new Set(app.entries.filter(({ isDeletion }) => isDeletion).map(({ key }) => key))
      const expected = app.entries.filter(({ key }) => !deleted.has(key)).map(({ data }) => data.id)
      assert.deepEqual(view.ids(), expected, 'the view is not exact')
    })
    await assertMailerContinues(app, wal, read)
    assert.deepEqual(await followerDelivers(app, directory), [])

    await (await shipWal(wal, directoryStore(archive))).close()
    if (app.erased.size > 0) await wal.compact({ upTo: wal.lastIndex })
  })
  assertNone(erasedOnDisk(app, directory), 'compact() leaves erased entries')
}

/** After a `ship --once` that failed, the archive still has what it had. */
export function checkShippedPart(app: Application, directory: string): Promise<void> {
  return withLog(app, directory, async wal => {
    const { absent } = await replay(app, wal)
    assertNone(
      absent.filter(index => index <= app.shipped.index),
      'the archive has lost entries',
    )
  })
}

/** The report tells the truth, and the application can continue as the runbook says. */
export async function checkRepaired(app: Application, report: RepairReport, touched: Set<number>): Promise<void> {
  const { output, keptEntries } = report
  const { entries, findings } = await verifyWal(output)
  assert.equal(entries, keptEntries, 'keptEntries')
  assertNone(
    findings.filter(({ kind }) => kind !== 'gap' && kind !== 'checkpoint').map(({ message }) => message),
    'the repaired log fails verification',
  )
  assertNone(erasedOnDisk(app, output), 'erased entries are back')

  await withLog(app, output, async wal => {
    const { read, absent } = await replay(app, wal, { skipGaps: true })
    checkLosses(app, report, { kept: indexesOf(read), absent, touched })
    const lastKept = wal.lastIndex

    await withView(app, wal, async view => {
      const canContinue = await continueView(app, wal, view)
      await resumeSources(app, wal, report, read)
      if (canContinue) await assertViewHas(app, view, read)
    })

    const added = range(lastKept + 1, wal.lastIndex)
    const due = (readTo: number) => [...indexesOf(read).filter(index => index > readTo), ...added]
    if (!report.consumers.some(({ name, error }) => name === 'mailer' && error !== undefined)) {
      if (app.readTo.mailer < wal.firstIndex - 1) await passLostStart(wal)
      assertDelivered('the consumer', await consume(wal, 'mailer', { skipGaps: true }), due(app.readTo.mailer))
    }

    // The checkpoint of a follower's consumer is outside the log, and names the old one.
    await assert.rejects(followerDelivers(app, output), { code: 'WAL_MISMATCH' })
    if (app.setup.archive) await assertArchiveRefuses(app, wal)
  })
}

/** A consumer that needs entries from before the repaired log's first one is refused until it seeks. */
async function passLostStart(wal: Wal<Item>): Promise<void> {
  await assert.rejects(consume(wal, 'mailer', { skipGaps: true }), { code: 'WAL_TRUNCATED', lost: 'before' })
  await using consumer = wal.consumer('mailer')
  await consumer.seek(wal.firstIndex)
  await consumer.checkpoint()
}

function checkLosses(
  app: Application,
  { strategy, lostRanges }: RepairReport,
  { kept, absent, touched }: { kept: number[]; absent: number[]; touched: Set<number> },
): void {
  const lost = lostRanges.flatMap(({ firstIndex, lastIndex }) => range(firstIndex, lastIndex))
  assertNone(
    absent.filter(index => !lost.includes(index)),
    'a loss is not reported',
  )
  assertNone(
    lost.filter(index => kept.includes(index) || index < app.firstIndex || index > app.entries.length),
    'a reported loss is none',
  )
  if (strategy !== 'salvage') return
  assertNone(
    absent.filter(index => !touched.has(index)),
    'intact entries are not salvaged',
  )
}

type View = ReturnType<typeof openView>

async function withView(app: Application, wal: Wal<Item>, work: (view: View) => Promise<void>): Promise<void> {
  copyFileSync(app.path('views.db'), app.path('trial.db'))
  const view = openView(wal, app.path('trial.db'), { skipGaps: true })
  await work(view).finally(() => view.database.close())
}

/** Only a view that is ahead of the log is refused. It is repositioned, unless the log has no entry left for that. */
async function continueView(app: Application, wal: Wal<Item>, { model, database }: View): Promise<boolean> {
  if (app.readTo.view > wal.lastIndex) {
    await assert.rejects(model.catchUp(), { code: 'WAL_TRUNCATED' })
    if (wal.lastIndex < wal.firstIndex) return false
    database.prepare('UPDATE walrus_position SET position = ?').run(await wal.entryId(wal.lastIndex))
  }
  // A gap at the start of the log is not declared. The log starts after it.
  if (app.readTo.view < wal.firstIndex - 1) {
    await assert.rejects(model.catchUp(), { code: 'WAL_TRUNCATED', lost: 'before' })
    return false
  }
  await model.catchUp()
  return true
}

async function assertViewHas(app: Application, view: View, read: Entry<Item>[]): Promise<void> {
  await view.model.catchUp()
  const seen = new Set(view.ids())
  const deleted = new Set(app.entries.filter(({ isDeletion }) => isDeletion).map(({ key }) => key))
  const due = read.filter(({ key }) => !deleted.has(key)).map(({ data }) => data.id!)
  assertNone(
    [...due, 'new'].filter(id => !seen.has(id)),
    'the view skips entries',
  )
}

/** The producer resumes after its sequence. Whatever that repeats or leaves out needs a warning. */
async function resumeSources(app: Application, wal: Wal<Item>, report: RepairReport, read: Entry<Item>[]) {
  const warnings = report.warnings.join(' ')
  const sequence = await sequenceOf(wal)
  for (let next = sequence + 1; next <= app.batches.length; next++)
    await wal.appendBatch(app.batches[next - 1]!, { producer: { id: 'import', sequence: next } })

  const kept = new Set(read.map(({ data }) => data.id))
  const live = new Set(app.live.map(({ data }) => data.id))
  const [stored, resent] = [app.batches.slice(0, sequence).flat(), app.batches.slice(sequence).flat()]
  if (resent.some(({ id }) => kept.has(id))) assert.match(warnings, /a second time/, 'duplicates without a warning')
  if (stored.some(({ id }) => live.has(id) && !kept.has(id)))
    assert.match(warnings, /will not resend|Check producers/, 'the producer skips lost entries without a warning')

  for (const [key, version] of app.versions) {
    const now = await wal.version(key)
    assert.ok(now <= version, `the version of ${key} is too high`)
    if (now < version) assert.match(warnings, /Key versions/, `versions of ${key} are reused without a warning`)
  }
  await wal.append({ id: 'new' })
}

async function followerDelivers(app: Application, directory: string): Promise<number[]> {
  copy(app.path('follower'), app.path('trial-follower'))
  const follower = await followWal(directory, { encoding, logger })
  const options = { directory: app.path('trial-follower'), skipGaps: true }
  return consume(follower, 'search', options).finally(() => follower.close())
}

async function assertArchiveRefuses(app: Application, wal: Wal<Item>): Promise<void> {
  const before = fingerprint(app.path('archive'))
  await assert.rejects(shipWal(wal, directoryStore(app.path('archive'))), { code: 'WAL_MISMATCH' })
  assert.equal(fingerprint(app.path('archive')), before, 'a refused shipper has changed the archive')
}
