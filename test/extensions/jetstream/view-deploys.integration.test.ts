// A rolling deploy runs the old and the new code of a view side by side, and either can take over at any moment.
import { jetstreamManager } from '@nats-io/jetstream'
import type { NatsConnection } from '@nats-io/nats-core'
import { firstValueFrom } from 'rxjs'
import { expect, it, onTestFinished } from 'vitest'
import type { WalBase } from '../../../src/common/types/log.js'
import { deleteView, type ScanLogOptions, scanLog } from '../../../src/rxjs.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { NatsCluster } from '../../helpers/jetstream/cluster.js'
import { Gate, intercept, withoutAnnouncements } from '../../helpers/jetstream/connections.js'
import { eventually, noPeriodicCheck, openFollower, openWriter, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { range } from '../../helpers/log-fixture.js'
import { walError } from '../../helpers/waiting.js'

const nats = oneServer()

const OLD: ScanLogOptions<string, string> = { initial: () => '', evolve: (text, data) => text + data, revision: 1 }
/** The brackets show at which entry a state was converted, and how often. */
const NEW: ScanLogOptions<string, string> = {
  initial: () => '',
  evolve: (text, data) => text + data.toUpperCase(),
  revision: 2,
  migrations: [{ from: 1, to: 2, migrate: (text: string) => `[${text}]` }],
}

function queryOf(log: WalBase<string>, code: ScanLogOptions<string, string>): () => Promise<string> {
  const view = scanLog(log, 'text', code)
  return () => firstValueFrom(view)
}

/** The old code has saved 'ab', and the log has only 'c'. */
async function logOfOldCode(connection = nats.nc): Promise<string> {
  const name = uniqueName()
  const wal = await openWriter(connection, name)
  await wal.appendBatch(['a', 'b'])
  await queryOf(wal, OLD)()
  await wal.truncateBefore(3)
  await wal.append('c')
  await wal.close()
  return name
}

/** Opens a writer, and lets `work` run until it is about to send its nth request for snapshots or holds, or has ended. */
async function stallAt(n: number, nc: NatsConnection, name: string, work: (wal: WalBase<string>) => Promise<unknown>) {
  const gate = new Gate()
  let left = Infinity
  const connection = intercept(withoutAnnouncements(nc), async (subject, send) => {
    if (/WAL[SC]_/.test(subject) && left-- === 0) await gate.pass()
    return send()
  })
  const wal = await openWriter(connection, name, noPeriodicCheck)
  gate.isClosed = true
  left = n
  let hasEnded = false
  const ended = Promise.allSettled([work(wal)]).then(() => (hasEnded = true))
  await eventually(() => hasEnded || gate.waiting > 0)
  return {
    hasStalled: !hasEnded,
    async resume() {
      gate.open()
      await ended
    },
  }
}

it('runs followers of the old and the new code while the writer migrates', async () => {
  const name = await logOfOldCode()
  const { logger, lines } = fakeLogger()
  const startFollower = async (code: typeof OLD) => queryOf(await openFollower(nats.nc, name, { logger }), code)()
  const follower = await openFollower(nats.nc, name)
  let running = ''
  const subscription = scanLog(follower, 'text', OLD).subscribe(text => (running = text))
  onTestFinished(() => subscription.unsubscribe())
  await eventually(() => running === 'abc')
  expect(await startFollower(NEW)).toBe('[ab]C')

  const wal = await openWriter(nats.nc, name)
  const query = queryOf(wal, NEW)
  await wal.append('d')
  expect([await query(), await startFollower(NEW), await startFollower(OLD)]).toEqual(['[ab]CD', '[ab]CD', 'abcd'])
  expect(lines.filter(({ level }) => level === 'warn')).toEqual([])

  await eventually(() => running === 'abcd')
  await wal.truncateBefore(4)
  await wal.append('e')
  await eventually(() => running === 'abcde')
  await walError(startFollower(OLD), 'WAL_TRUNCATED')
  expect(await startFollower(NEW)).toBe('[ab]CDE')
})

it('lets a follower that has converted an earlier snapshot agree with the writer after its next start', async () => {
  const name = await logOfOldCode()
  const queryFollower = queryOf(await openFollower(nats.nc, name), NEW)
  expect(await queryFollower()).toBe('[ab]C')

  await queryOf(await openWriter(nats.nc, name), OLD)()
  expect(await queryOf(await openWriter(nats.nc, name), NEW)()).toBe('[abc]')
  expect(await queryFollower()).toBe('[abc]')
})

it("starts a late view on a follower only from the writer's snapshot", async () => {
  const name = await logOfOldCode()
  const late = { ...OLD, from: 'start' } as const
  const onFollower = scanLog(await openFollower(nats.nc, name), 'late', late)
  await expect(firstValueFrom(onFollower)).rejects.toThrow('#adding-a-view-later')

  const onWriter = scanLog(await openWriter(nats.nc, name), 'late', late)
  expect([await firstValueFrom(onWriter), await firstValueFrom(onFollower)]).toEqual(['c', 'c'])
})

it.for([
  { code: OLD, expected: 'abcd' },
  { code: NEW, expected: '[ab]CD' },
])('is exact if revision $code.revision takes over at any request of a migration', async ({ code, expected }) => {
  let stalls = 0
  for (let n = 0; n === stalls; n++) {
    const name = await logOfOldCode()
    const replaced = await stallAt(n, nats.nc, name, wal => queryOf(wal, NEW)())
    if (replaced.hasStalled) stalls++

    const wal = await openWriter(nats.nc, name)
    await wal.append('d')
    expect(await queryOf(wal, code)()).toBe(expected)
    await replaced.resume()
    // The new code must have kept the snapshot for a rollback.
    expect(await queryOf(await openWriter(nats.nc, name), OLD)()).toBe('abcd')
  }
  expect(stalls).toBeGreaterThan(8)
})

it('is exact or refused if the old code takes over at any request of deleteView()', async () => {
  const outcomes = new Set<string>()
  for (let n = 0, hasStalled = true; hasStalled; n++) {
    const name = await logOfOldCode()
    const replaced = await stallAt(n, nats.nc, name, wal => deleteView(wal, 'text'))
    hasStalled = replaced.hasStalled
    const rollBack = async () => queryOf(await openWriter(nats.nc, name), OLD)().catch(error => error.code)
    const outcome = await rollBack()
    outcomes.add(outcome)
    await replaced.resume()
    expect(await rollBack()).toBe(outcome)

    await deleteView(await openWriter(nats.nc, name), 'text')
    expect(await queryOf(await openWriter(nats.nc, name), { ...OLD, from: 'start' })()).toBe('c')
  }
  expect([...outcomes]).toEqual(['abc', 'WAL_INDEX_OUT_OF_RANGE'])
})

it("migrates and rolls back if the writer and the bucket's leader are lost during the migration", async () => {
  const cluster = await NatsCluster.start()
  onTestFinished(() => cluster.remove())
  const nc = await cluster.connect()
  const name = await logOfOldCode(nc)
  const { streams } = await jetstreamManager(nc, { checkAPI: false })
  const bucket = () => streams.info(`KV_WALS_${name}`).catch(() => undefined)
  const before = (await eventually(bucket))!.state.last_seq

  // The first request at which the new snapshot is stored precedes the pruning, and the move of the hold.
  const stalled = []
  for (const n of range(0, 30)) {
    stalled.push(await stallAt(n, nc, name, wal => queryOf(wal, NEW)()))
    if ((await eventually(bucket))!.state.last_seq > before) break
  }
  expect(stalled.at(-1)!.hasStalled).toBe(true)
  await cluster.kill((await eventually(async () => (await bucket())?.cluster?.leader))!)

  const takeOver = () => openWriter(nc, name, { requestTimeoutMs: 2000 })
  const wal = await takeOver()
  await wal.append('d')
  expect(await queryOf(wal, NEW)()).toBe('[ab]CD')
  await Promise.all(stalled.map(writer => writer.resume()))
  expect(await queryOf(await takeOver(), OLD)()).toBe('abcd')
})
