import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { beforeEach, describe, expect, it } from 'vitest'
import { inspectWal } from '../../src/extensions/admin/index.js'
import { fileContents, indexes, useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { openLog } from '../helpers/open-log.js'
import { until } from '../helpers/waiting.js'

useWorkingDirectory()

const json = async (command: string) => JSON.parse((await walrus(`${command} --json`)).out)

// Three segments of three entries each, and a consumer at index 4.
beforeEach(async () => {
  const wal = await openLog('log', { rotation: { maxEntries: 3 } })
  for (let n = 1; n <= 9; n++) await wal.append(`entry ${n}`, { term: n, headers: { n: String(n) } })
  await wal.consumer('mailer').checkpoint(4)
  await wal.close()
})

async function corrupt(segment: number, at: string | number): Promise<void> {
  const { path } = (await inspectWal('log')).segments[segment]!
  const bytes = readFileSync(path)
  bytes[typeof at === 'number' ? at : bytes.indexOf(at)]! ^= 1
  writeFileSync(path, bytes)
}

it('changes no file with --dry-run', async () => {
  const before = fileContents()
  for (const command of [
    'trim log --before 7 --force',
    'repair log --yes',
    'consumers seek log mailer end',
    'consumers reset log mailer',
    'consumers delete log mailer',
  ])
    expect((await walrus(`${command} --dry-run`)).status, command).toBe(0)
  expect(fileContents()).toEqual(before)
})

it('trims unprocessed entries only with --force', async () => {
  expect((await walrus('trim log --before 7')).err).toContain('mailer')
  expect((await json('info log')).firstIndex).toBe(5)
  await walrus('trim log --keep-bytes 1.5k --force')
  expect(await indexes('cat log')).toEqual([7, 8, 9])
  expect(await json('consumers show log mailer')).toMatchObject({ state: 'stopped', error: expect.any(String) })
})

it.each([
  'consumers delete log mailer',
  'append log',
  'compact log',
  'delete-key log order --yes',
  'trim log --before 4',
])('advises no option of the library if "%s" finds the log locked', async command => {
  await using _ = await openLog('log')
  const { err } = await walrus(command)
  expect(err).toMatch(/WAL_LOCKED.*Stop that process/)
  expect(err).not.toMatch(/lockTimeoutMs|followWal|openWal/)
})

it('changes a checkpoint only while the writer is stopped', async () => {
  // On the real clock, the writer would report the consumer's state after a second.
  const wal = await openLog('log', { clock: new ManualClock() })
  expect((await walrus('consumers delete log mailer')).err).toContain('WAL_LOCKED')
  expect(await json('consumers list log')).toMatchObject([{ state: 'unknown', lagEntries: 5 }])
  await wal.close()
  await walrus('consumers seek log mailer 8')
  expect(await json('consumers list log')).toMatchObject([{ state: 'idle', checkpointIndex: 7 }])
  await walrus('consumers reset log mailer')
  expect(await json('consumers list log')).toMatchObject([{ checkpointIndex: 0 }])
  await walrus('consumers delete log mailer')
  expect(await json('consumers list log')).toEqual([])
})

it('shows the age of the oldest unprocessed entry that is not erased', async () => {
  const daysAgo = (days: number) => Date.now() - days * 86_400_000
  await using wal = await openLog('aged')
  await wal.append('processed', { timestamp: daysAgo(9) })
  await wal.append('erased', { key: 'ada', timestamp: daysAgo(5) })
  await wal.append('owed', { timestamp: daysAgo(3) })
  await wal.deleteKey('ada', '')
  await wal.compact()
  await wal.consumer('mailer').checkpoint(1)
  expect((await walrus('consumers list aged')).out).toMatch(/mailer +1 +3 +3 days /)
  expect(await json('consumers show aged mailer')).toMatchObject({ lagMs: expect.any(Number) })
})

it('shows which keys a running consumer is retrying', async () => {
  await using wal = await openLog('log')
  await wal.appendEntries(['acme', 'up', 'globex', 'acme', 'up'].map(key => ({ key, data: 'hook' })))
  const hooks = wal.consumer('hooks', { from: 10 })
  const send = ([entry]: readonly { key?: string }[]) => entry!.key !== 'up' && Promise.reject(new Error('HTTP 503'))
  void hooks.run(send, { concurrency: 4, retry: { minDelayMs: 3_600_000 } })
  await until(() => wal.consumers()[0]!.retryingKeys === 2)
  await hooks.checkpoint()

  expect((await walrus('info log')).out).toContain('hooks has 2 retrying keys')
  expect((await walrus('consumers show log hooks')).out).toMatch(/10 +acme\n +12 +globex\n/)
  const retries = [
    { index: 10, key: 'acme' },
    { index: 12, key: 'globex' },
  ]
  expect(await json('consumers show log hooks')).toMatchObject({ retryingKeys: 2, retries })
})

it('copies entry metadata and checkpoints', async () => {
  await walrus('copy log copy --from 3 --encoding bytes --log-format ndjson')
  expect(await json('info copy')).toMatchObject({
    format: 'ndjson',
    encoding: 'bytes',
    consumers: [{ checkpointIndex: 4 }],
  })
  const [first] = JSON.parse((await walrus('cat copy --format json')).out)
  expect(first).toMatchObject({ index: 3, term: 3, headers: { n: '3' }, data: 'entry 3' })
})

it('dumps the readable segments of a log with a corrupt header', async () => {
  await corrupt(0, 40)
  expect(await walrus('dump log')).toMatchObject({ status: 0, out: expect.stringMatching(/commit .*firstIndex=9/) })
})

describe('repair', () => {
  it('shows the loss of both strategies and requires a choice between them', async () => {
    await corrupt(0, 'entry 2')
    expect((await walrus('verify log --allow-gaps')).status).toBe(3)
    const { status, out } = await walrus('repair log --yes')
    expect(out).toMatch(/^salvage\D+8\D+1$/m)
    expect(out).toMatch(/^truncate-at-damage\D+1\D+8$/m)
    expect([status, (await walrus('repair log --strategy salvage')).status]).toEqual([1, 1])
    expect(existsSync('log.repaired')).toBe(false)
  })

  it('uses salvage by default if it loses nothing', async () => {
    await corrupt(0, 40)
    await walrus('repair log --yes')
    expect(await indexes('cat log.repaired')).toHaveLength(9)
  })

  it('produces a log with a gap that can be read, copied, backed up and restored', async () => {
    await corrupt(1, 'entry 5')
    await walrus('repair log --strategy salvage --yes --output salvaged')
    const remaining = [1, 2, 3, 4, 6, 7, 8, 9]
    expect((await walrus('cat salvaged')).err).toContain('5 to 5')
    expect(await indexes('tail salvaged -n 5')).toEqual(remaining.slice(-5))
    expect((await walrus('verify salvaged')).status).toBe(3)
    expect((await walrus('copy salvaged copy6 --from 6')).err).toContain('has not processed')
    for (const from of [1, 4, 5, 6]) {
      if (from === 6) await walrus('consumers seek salvaged mailer 6')
      await walrus(`copy salvaged copy${from} --from ${from} --log-format ndjson --encoding bytes`)
      expect(await indexes(`cat copy${from}`)).toEqual(remaining.filter(index => index >= from))
      expect((await walrus(`verify copy${from} --allow-gaps`)).status).toBe(0)
    }
    expect(await json('info copy1')).toMatchObject({
      format: 'ndjson',
      encoding: 'bytes',
      consumers: [{ checkpointIndex: 4 }],
    })
    await walrus('backup salvaged backup')
    await walrus('restore backup restored')
    expect(await indexes('cat restored')).toEqual(remaining)
    mkdirSync('archive')
    await walrus('ship salvaged archive --once')
    await walrus('restore archive unarchived')
    expect(await indexes('cat unarchived')).toEqual(remaining)
  })
})
