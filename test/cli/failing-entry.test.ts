import { cpSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { expect, it } from 'vitest'
import { openWal, type RunOptions } from '../../src/index.js'
import { useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'

useWorkingDirectory()

const POLL = { timeout: 20_000 }
const logger = { debug() {}, info() {}, warn() {}, error() {} }

async function createLog(directory = 'log'): Promise<void> {
  await using wal = await openWal(directory)
  await wal.appendEntries(Array.from({ length: 300 }, (_, n) => ({ key: `key-${n % 10}`, data: 'entry' })))
}

/** Runs a handler that throws at entry 137, until it stops, retries or has finished. Returns the ranges of its calls. */
async function runService(options: RunOptions<Buffer> = {}, whileRunning?: () => Promise<void>) {
  await using wal = await openWal('log', { logger })
  const calls: [number, number][] = []
  const handle = ({ firstIndex, lastIndex }: { firstIndex: number; lastIndex: number }) => {
    calls.push([firstIndex, lastIndex])
    if (firstIndex <= 137 && lastIndex >= 137) throw new Error('bad address')
  }
  wal
    .consumer('mailer')
    .run(handle, options)
    .catch(() => undefined)
  const isSettled = () => wal.consumers().some(info => info.error || info.retryingKeys || info.checkpointIndex === 300)
  await expect.poll(isSettled, POLL).toBe(true)
  await whileRunning?.()
  return calls
}

const show = async (log = 'log') => JSON.parse((await walrus(`consumers show ${log} mailer --json`)).out)

it.each([{}, { onError: 'retry' }] as const)('finds and passes the failing entry of a chunk with %j', async options => {
  await createLog()
  await runService(options)
  for (const command of ['consumers list log', 'consumers show log mailer', 'info log']) {
    const { out } = await walrus(command)
    expect(out).toContain('at one of the entries 1 to 300')
    expect(out).toContain('walrus-wal consumers isolate <log> mailer')
  }
  expect((await walrus('consumers seek log mailer 2 --dry-run')).err).toContain('can skip good entries')

  expect(await walrus('consumers isolate log mailer')).toMatchObject({ status: 0 })
  expect(await runService(options)).toEqual(
    expect.arrayContaining(Array.from({ length: 137 }, (_, n) => [n + 1, n + 1])),
  )
  expect((await walrus('consumers list log')).out).toMatch(/at index 137 .*bad address/)
  // Another restart must not widen the range again.
  expect((await runService(options))[0]).toEqual([137, 137])
  expect((await walrus('consumers isolate log mailer')).err).toContain('no failed call with several entries')

  expect((await walrus('consumers seek log mailer 138')).err).toMatch(/skipping 1 entry\n$/)
  expect((await walrus('consumers list log')).out).toContain('A seek has skipped the entry that failed')
  expect(await runService(options)).toEqual([[138, 300]])
  expect(await show()).not.toHaveProperty('error')
})

it('ends the search at one batch with wholeBatches', async () => {
  {
    await using wal = await openWal('log')
    for (let count = 0; count < 30; count++) await wal.appendBatch(Array(10).fill('entry'))
  }
  await runService({ wholeBatches: true })
  await walrus('consumers isolate log mailer')
  await runService({ wholeBatches: true })
  expect(await runService({ wholeBatches: true })).toEqual([[131, 140]])
  expect(await show()).toMatchObject({ failedIndex: 131, lastFailedIndex: 140, step: 'skip' })
  expect((await walrus('consumers list log')).out).toContain('They are one batch')
  expect((await walrus('consumers seek log mailer 141')).err).toContain('131 to 140 are one batch')
  expect(await runService({ wholeBatches: true })).toEqual([[141, 300]])
})

it('repeats the whole chunk unless the failure was isolated', async () => {
  await createLog()
  await runService()
  expect(await runService()).toEqual([[1, 300]])
})

it('shows and isolates the call that a crashed service was retrying', async () => {
  await createLog()
  await runService({ onError: 'retry' }, async () => {
    await expect.poll(show, POLL).toMatchObject({ state: 'retrying', lastFailedIndex: 300 })
    await expect.poll(async () => (await walrus('verify log')).status, POLL).toBe(0)
    cpSync('log', 'crashed', { recursive: true })
  })
  expect(await show('crashed')).toMatchObject({ state: 'idle', error: 'bad address', step: 'isolate' })
  await walrus('consumers isolate crashed mailer')
  expect(await show('crashed')).toMatchObject({ error: 'bad address', lastFailedIndex: 300, step: 'restart' })
})

it('refuses to seek forward after a run with concurrency, and says what another seek does', async () => {
  await createLog()
  await runService({ onError: 'retry', concurrency: 4 })
  for (const flags of ['', ' --dry-run']) {
    const refused = await walrus(`consumers seek log mailer 138${flags}`)
    expect(refused).toMatchObject({ status: 1, err: expect.stringContaining('ran with concurrency') })
  }
  expect(await show()).toMatchObject({ checkpointIndex: 136, failedIndex: 137, error: 'bad address' })
  expect((await walrus('consumers seek log mailer end --dry-run')).err).toContain('skipped, whatever their key')
  expect((await walrus('consumers seek log mailer 137')).err).toContain('Those from 137 on are delivered again')
})

it('offers no skip for a consumer that has stopped with concurrency', async () => {
  await createLog()
  await runService({ concurrency: 4 })
  const shown = await show()
  expect(shown).toMatchObject({ state: 'stopped', failedIndex: 137 })
  expect(shown).not.toHaveProperty('step')
  expect((await walrus('consumers seek log mailer 138')).err).toContain('ran with concurrency')
})

it('names and deletes a listed reader that has never run, after retention was removed', async () => {
  {
    await using wal = await openWal('log', { retention: { deleteConsumed: true, holdForConsumers: ['retired'] } })
    await wal.append('entry')
    await wal.rotate()
  }
  expect((await walrus('trim log --before 2')).err).toContain('retained for: retired')
  expect((await walrus('consumers list log')).err).toContain('consumers delete <log> retired')
  expect((await walrus('consumers delete log retired')).err).toContain('deleted with 1 entry unprocessed')
  expect((await walrus('trim log --before 2')).err).toContain('deleted 1 segment')
})

it('refuses to skip corrupt entries, until a repair has given them up', async () => {
  {
    await using wal = await openWal('log')
    for (const data of ['first', 'damaged', 'last']) {
      await wal.append(data)
      await wal.rotate()
    }
  }
  for (const name of readdirSync('log').filter(name => name.endsWith('.wal'))) {
    const content = readFileSync(`log/${name}`, 'latin1')
    writeFileSync(`log/${name}`, content.replace('damaged', 'DAMAGED'), 'latin1')
  }
  await runService()
  expect(await walrus('consumers seek log mailer 3')).toMatchObject({
    status: 1,
    err: expect.stringContaining('failed with WAL_CORRUPT'),
  })

  expect(await walrus('repair log --strategy salvage --yes')).toMatchObject({ status: 0 })
  {
    await using wal = await openWal('log.repaired', { logger })
    await expect(wal.consumer('mailer').run(() => {})).rejects.toMatchObject({ kind: 'gap' })
  }
  expect(await walrus('consumers seek log.repaired mailer 4')).toMatchObject({ status: 1 })
  for (const flags of [' --dry-run', ''])
    expect(await walrus(`consumers seek log.repaired mailer 3${flags}`)).toMatchObject({ status: 0 })
})

it("refuses to seek to the end if the checkpoint is another log's", async () => {
  await createLog()
  await runService()
  await createLog('other')
  cpSync('log/consumers', 'other/consumers', { recursive: true })
  expect((await walrus('consumers seek other mailer end')).err).toContain('does not fit this log')
  expect(await walrus('consumers seek other mailer start')).toMatchObject({ status: 0 })
})
