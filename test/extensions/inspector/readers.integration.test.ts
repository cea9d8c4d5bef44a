// The row of each kind of reader, and the advice for a log that they hold.

import { once } from 'node:events'
import { readdirSync, readFileSync, renameSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { pipeline } from 'node:stream/promises'
import pg from 'pg'
import { firstValueFrom, lastValueFrom } from 'rxjs'
import { describe, expect, it, onTestFinished } from 'vitest'
import { projectToPostgres } from '../../../src/extensions/postgres/index.js'
import { directoryStore, shipWal } from '../../../src/extensions/ship/index.js'
import { followWal, health, snapshotStore, text, type Wal } from '../../../src/index.js'
import { scanLog } from '../../../src/rxjs.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { connectTest, resetSchema, startPostgres } from '../../helpers/postgres/server.js'
import { expectText, HOSTS, inspect, inspectIn, openView, page, spareDirectory, TIMEOUT, textLog } from './browser.js'

const { logger } = fakeLogger()
const ENTRY = 'x'.repeat(16 << 10)
const COUNT = { initial: () => 0, evolve: (count: number) => count + 1, revision: 1 }
const IDS = { uniqueBy: (line: string) => line.split(' ')[0]!, newestBy: (line: string) => Number(line.split(' ')[1]) }

const capped = (holdForConsumers: string[]) => ({
  logger,
  segmentMaxBytes: 128 << 10,
  retention: { maxBytes: 1 << 20, holdForConsumers },
})
const engineOf = (wal: Wal<string>) => snapshotStore(`${wal.directory}/snapshots/engine`)
const rowOf = (name: string | RegExp) => page.getByRole('row').filter({ has: page.getByRole('rowheader', { name }) })
const cellOf = (name: string | RegExp, label: string) => rowOf(name).locator(`[data-label="${label}"]`)
const stateOf = (name: string | RegExp) => rowOf(name).locator('.badge')

async function fill(wal: Wal<string>): Promise<void> {
  const paused = once(wal, 'pause')
  while (wal.status === 'open') await Promise.race([wal.append(ENTRY).catch(() => undefined), paused])
}

async function follow({ directory }: Wal<string>) {
  const follower = await followWal(directory, { encoding: text(), logger })
  onTestFinished(() => follower.close())
  return follower
}

function damageNewest(folder: string): string {
  const path = `${folder}/${readdirSync(folder).sort().at(-1)}`
  const bytes = readFileSync(path)
  bytes[bytes.length - 1]! ^= 1
  writeFileSync(path, bytes)
  return path
}

describe.each(HOSTS)('the inspector in the %s', host => {
  it("shows the entry and the cause at which a follower's view has stopped", async () => {
    const wal = await textLog({ logger })
    await pipeline(['pay-1 1'], wal.writable(IDS))
    const follower = await follow(wal)
    const view = scanLog(follower, 'takings', { ...COUNT, directory: spareDirectory() })
    const failed = expect(lastValueFrom(view)).rejects.toThrow('undo')
    await firstValueFrom(view)
    await pipeline(['pay-1 2'], wal.writable(IDS))
    await failed

    await inspectIn(host, follower, 'consumers')
    await expectText(stateOf(/^takings/)).toBe('stopped')
    await expectText('health').toBe('Unhealthy')
    await expectText(rowOf(/^takings/).locator('.last-error')).toMatch(/undo|WAL_/)
    await rowOf(/^takings/)
      .getByRole('link', { name: 'Entry 2' })
      .click()
    await expectText('payload').toBe('pay-1 2')
    await openView('disk')
    await expectText(rowOf(/takings/)).toContain('Show its error')
    await openView('overview')
    await expectText(page.getByRole('alert')).toMatch(/takings.*stopped.*entry 2/)

    if (host === 'command') return
    await inspect(wal, 'consumers')
    await expectText(stateOf(/^takings/)).toBe('stopped')
    await expectText('health').toBe('Unhealthy')
  })

  it('calls a store saved only if it has a usable snapshot, and shows the index of that one', async () => {
    const wal = await textLog(capped([]))
    await wal.appendBatch(['a', 'b', 'c'])
    const store = engineOf(wal)
    await store.load(wal)
    await inspectIn(host, wal, 'consumers')
    await expectText(stateOf(/engine/)).toBe('not saved yet')

    for (const index of [1, 3]) await store.save(wal, index, {})
    await expectText(cellOf(/engine/, 'Checkpoint')).toBe('3')
    await expectText(stateOf(/engine/)).toBe('saved')
    const newest = damageNewest(store.directory)
    await expectText(cellOf(/engine/, 'Checkpoint')).toBe('1')
    await expectText(cellOf(/engine/, 'Lag')).toBe('2')

    rmSync(newest)
    damageNewest(store.directory)
    await expectText(stateOf(/engine/)).toBe('no usable snapshot')
    await expectText(cellOf(/engine/, 'Lag')).toBe('3')
    await expectText(page.locator('.u-series', { hasText: 'engine' }).locator('.u-value')).toBe('3')
  })

  it('frees a log from a listed store by the steps that it shows', async () => {
    const wal = await textLog(capped(['engine']))
    await engineOf(wal).save(wal, await wal.append('saved'), {})
    await fill(wal)
    await inspectIn(host, wal, 'disk')
    await expectText('hold-snapshots/engine').toContain('move snapshots/engine out of the log')
    renameSync(engineOf(wal).directory, `${spareDirectory()}/engine`)
    await expectText('hold-engine').toMatch(
      /^listed name 'engine' keeps the log full\s+1\s+Remove 'engine' from retention.holdForConsumers, and restart/,
    )
    expect(await page.locator('main').innerText()).not.toContain("consumer 'engine'")

    await wal.close()
    const restarted = await textLog(capped([]), wal.directory)
    for (let n = 0; n < 20; n++) await restarted.append(ENTRY)
  })

  it('points to the table if several readers keep the log full', async () => {
    const wal = await textLog(capped(['audit', 'mailer', 'search']))
    await wal.consumer('mailer').checkpoint(await wal.append('first'))
    await fill(wal)
    await inspectIn(host, wal, 'disk')
    await expectText('forecast').toMatch(/retention\.maxBytes.*The table below/)
    await expectText('hold-mailer').toMatch(/keeps the log full.*Get the reader running/s)
    for (const view of ['disk', 'consumers', 'overview']) {
      await openView(view)
      const banner = page.locator(`main.${view} .notice.bad`).first()
      await expectText(banner).toContain('retention.maxBytes')
      await expectText(banner).not.toMatch(/reader running|checkpoint/)
    }
  })

  it('still reports a stale store after its service has stopped', async () => {
    const wal = await textLog({ logger, retention: { maxSegments: 2 } })
    await engineOf(wal).save(wal, await wal.append('saved'), {})
    for (let n = 0; n < 4; n++) await wal.append('later').then(() => wal.rotate())
    await expect.poll(() => health(wal).ok, TIMEOUT).toBe(false)
    const [reason] = health(wal).reasons
    await wal.close()

    await inspectIn(host, await follow(wal), 'overview')
    await expectText(page.getByRole('alert')).toBe(reason)
    await expectText('health').toBe('Unhealthy')
    rmSync(engineOf(wal).directory, { recursive: true })
    await expectText('health').toBe('No problem recorded')
  })

  it('still calls a log with a broken link full after its service has stopped', async () => {
    const wal = await textLog(capped([]))
    await engineOf(wal).save(wal, await wal.append('saved'), {})
    rmSync(engineOf(wal).directory, { recursive: true })
    symlinkSync('gone', engineOf(wal).directory)
    await fill(wal)
    await wal.close()

    await inspectIn(host, await follow(wal), 'disk')
    await expectText('forecast').toMatch(/^The log is full.*snapshots\/engine is a symbolic link/)
    await expectText('health').toBe('Unhealthy')
    await expectText('next-step').not.toContain('slowest reader')
    rmSync(engineOf(wal).directory)
    await expectText('health').toBe('No problem recorded')
  })

  it('shows a PostgreSQL view with its failing entry, and offers no seek', async () => {
    const server = await startPostgres()
    const pool = connectTest(server)
    onTestFinished(() => pool.end().finally(() => server.stop()))
    await resetSchema(pool, 'CREATE TABLE numbers (n int CHECK (n > 0))')
    const wal = await textLog({ logger })
    const stopping = new AbortController()
    const running = projectToPostgres(wal, 'numbers', {
      client: () => new pg.Client(server.url),
      tables: ['numbers'],
      apply: (entries, db) => db.query('INSERT INTO numbers SELECT unnest($1::int[])', [entries.map(one => one.data)]),
      signal: stopping.signal,
    })
    onTestFinished(async () => {
      stopping.abort()
      await Promise.allSettled([running])
    })
    await wal.waitForProcessed('numbers', await wal.append('1'))
    await inspectIn(host, wal, 'consumers')
    await expectText(rowOf('numbers view').locator('.badge')).toBe('running')
    await expectText(cellOf('numbers', 'Checkpoint')).toBe('1')

    await wal.append('-1')
    await expectText('error-numbers').toMatch(/violates check constraint.*Entry 2/s)
    await expectText('state-numbers').toBe('retrying')
    expect(await rowOf('numbers').getByRole('button').count()).toBe(0)
    await openView('disk')
    await expectText('hold-numbers').toMatch(/^view 'numbers'.*Fix the cause/s)
  })

  it('calls a shipper stopped only after it has stopped', async () => {
    const wal = await textLog({ logger })
    await wal.append('first')
    const shipper = await shipWal(wal, directoryStore(spareDirectory()))
    onTestFinished(() => shipper.close())
    await shipper.flush()
    await inspectIn(host, wal, 'consumers')
    await expectText(stateOf(/shipper/)).toBe('running')
    await expectText(cellOf(/shipper/, 'Checkpoint')).toBe('1')
    expect(
      await rowOf(/shipper/)
        .getByRole('button')
        .count(),
    ).toBe(0)
    await openView('disk')
    await expectText(rowOf(/shipper/)).not.toMatch(/stopped|Start/)

    await shipper.close()
    await wal.append('not shipped')
    await expectText(rowOf(/^stopped shipper/)).toContain('Start that shipper')
    await openView('consumers')
    await expectText(stateOf(/shipper/)).toBe('idle')
    await expectText(cellOf(/shipper/, 'Lag')).toBe('1')
  })
})
