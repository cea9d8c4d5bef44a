// What `info` says once the service has ended, and after each change that an operator makes then.
import { cpSync, mkdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { expect, it, onTestFinished, vi } from 'vitest'
import { openWriter } from '../../src/cli/support/open.js'
import { inspectorFor } from '../../src/extensions/inspector/index.js'
import { nodeFileSystem } from '../../src/file-system/node.js'
import { followWal, health, snapshotStore } from '../../src/index.js'
import { readWriterReport } from '../../src/segments/follower/writer-info.js'
import { useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { openLog } from '../helpers/open-log.js'

useWorkingDirectory()

const { logger } = fakeLogger()
const ENTRY = 'x'.repeat(10_000)
const capped = { logger, segmentMaxBytes: 64 << 10, retention: { maxBytes: 512 << 10, holdForConsumers: ['a', 'b'] } }

const info = async (log: string) => JSON.parse((await walrus(`info ${log} --json`)).out)
const problems = async (log: string) => (await info(log)).health.problems

async function change(command: string): Promise<void> {
  expect(await walrus(command)).toMatchObject({ status: 0 })
}

async function inspectorState(log: string): Promise<unknown> {
  await using follower = await followWal(log)
  const { token, fetch, close } = inspectorFor(follower)
  const request = new Request('http://localhost/api/state', { headers: { authorization: `Bearer ${token}` } })
  return await (await fetch(request).finally(close)).json()
}

async function fullLog() {
  const wal = await openLog('log', capped)
  await wal.append(ENTRY)
  for (const name of ['a', 'b']) await wal.consumer(name).checkpoint(1)
  while (wal.status === 'open') await Promise.race([wal.append(ENTRY).catch(() => undefined), paused(wal)])
  return wal
}

function paused(wal: Awaited<ReturnType<typeof openLog>>) {
  return new Promise(resolve => wal.setMaxListeners(0).once('pause', resolve))
}

it('calls a log full until the last reader has released its oldest segment', async () => {
  await (await fullLog()).close()
  expect(await problems('log')).toMatchObject([{ kind: 'max-bytes', name: 'a', since: expect.any(Number) }])
  await change('consumers seek log a end')
  expect(await problems('log')).toMatchObject([{ kind: 'max-bytes', name: 'b' }])
  await change('consumers delete log b')
  expect(await walrus('info log')).toMatchObject({ status: 0, out: expect.stringContaining('the log was full at') })

  await using wal = await openLog('log', { ...capped, retention: { ...capped.retention, holdForConsumers: ['a'] } })
  await wal.append(ENTRY)
})

it('calls a log full after a compaction that has freed nothing, but not after one that has compressed it', async () => {
  await (await fullLog()).close()
  await change('compact log')
  expect(await problems('log')).toMatchObject([{ kind: 'max-bytes' }])
  await change('compact log --compress')
  expect(await problems('log')).toEqual([])
})

it('calls a log full whose holds cannot be read', async () => {
  await (await fullLog()).close()
  for (const name of ['a', 'b']) await change(`consumers seek log ${name} end`)
  mkdirSync('log/snapshots')
  symlinkSync('gone', 'log/snapshots/engine')
  expect(await problems('log')).toMatchObject([{ kind: 'max-bytes', message: expect.stringContaining('engine') }])
  rmSync('log/snapshots/engine')
  expect(await problems('log')).toEqual([])
})

it('reports a stale store after a close or a crash, until it is gone', async () => {
  const wal = await openLog('log', { logger, retention: { maxSegments: 2 } })
  await snapshotStore('log/snapshots/engine').save(wal, await wal.append('saved'), {})
  for (let n = 0; n < 4; n++) await wal.append('later').then(() => wal.rotate())
  await expect.poll(() => health(wal).ok).toBe(false)
  const stale = { kind: 'hold', name: 'snapshots/engine', index: 2 }
  await expect.poll(() => problems('log')).toMatchObject([stale])
  cpSync('log', 'crashed', { recursive: true })
  await wal.close()
  expect(await problems('crashed')).toMatchObject([{ kind: 'crashed' }, stale])
  await change('compact log')
  expect(await problems('log')).toMatchObject([stale])

  rmSync('log/snapshots/engine', { recursive: true })
  expect(await problems('log')).toEqual([])
})

it('does not call a command silent because the report of the service is old', async () => {
  await (await fullLog()).close()
  const clock = vi.spyOn(Date, 'now').mockReturnValue(Date.now() + 120_000)
  onTestFinished(() => clock.mockRestore())
  const wal = await openWriter('log')
  await expect.poll(() => problems('log')).toEqual([])
  await wal.close()
  expect(await problems('log')).toMatchObject([{ kind: 'max-bytes' }])
})

it('blames no reader once a small disk has room for the reserve and for writes', async () => {
  const wal = await openLog('log', { logger })
  await wal.appendBatch(['1', '2'])
  await wal.consumer('a').checkpoint(1)
  await wal.rotate()
  await wal.close()
  const freeBytes = vi.spyOn(nodeFileSystem, 'freeBytes').mockResolvedValue(300 << 10)
  onTestFinished(() => freeBytes.mockRestore())
  expect(await problems('log')).toMatchObject([{ kind: 'disk-full', name: 'a' }])
  freeBytes.mockResolvedValue(800 << 10)
  expect(await problems('log')).toEqual([])
})

it('does not ask to fix an error that a seek has passed', async () => {
  const wal = await fullLog()
  const run = wal.consumer('a').run(() => Promise.reject(new Error('fails')), {
    onError: (_error, _entries, { canSplit }) => (canSplit ? 'split' : 'stop'),
  })
  await expect(run).rejects.toThrow('fails')
  await wal.close()
  await change('consumers seek log b end')
  const advice = async () => (await problems('log')).at(-1).message
  expect(await advice()).toMatch(/consumer 'a'. Fix the cause.*restart/)
  expect((await problems('log')).at(-1).next).toContain('index files')
  await change('consumers seek log a 3')
  expect(await advice()).toContain("consumer 'a'. Get the reader running")
  expect((await problems('log'))[0]).toMatchObject({ kind: 'consumer', next: expect.stringContaining('A seek has') })
})

it('does not call a log full after a trim, although a reader holds what is now its oldest segment', async () => {
  await (await fullLog()).close()
  for (const name of ['a', 'b']) await change(`consumers seek log ${name} 30`)
  await change('trim log --before 30')
  expect(await problems('log')).toEqual([])
})

it('knows that a log is full if its writer is killed before the next periodic report', async () => {
  const wal = await fullLog()
  await expect.poll(() => readFileSync('log/watermark').includes('fullFrom')).toBe(true)
  cpSync('log', 'crashed', { recursive: true })
  await wal.close()
  expect(await problems('crashed')).toMatchObject([{ kind: 'crashed' }, { kind: 'max-bytes' }])
})

it('still says crashed after a trim, also a minute later', async () => {
  const wal = await openLog('log', { logger })
  await wal.append('old')
  await wal.rotate()
  await wal.append('new')
  await expect.poll(async () => (await info('log')).writer.state).toBe('open')
  cpSync('log', 'crashed', { recursive: true })
  await wal.close()
  await change('trim crashed --before 2')

  const later = Date.now() + 120_000
  const clock = vi.spyOn(Date, 'now').mockReturnValue(later)
  onTestFinished(() => clock.mockRestore())
  const { writer, firstIndex, health } = await info('crashed')
  expect({ writer, firstIndex }).toEqual({ writer: { state: 'crashed' }, firstIndex: 2 })
  expect(health.problems).toMatchObject([{ kind: 'crashed', next: expect.not.stringContaining('kill') }])
})

it('shows only the crash after a kill, and keeps no text of an error after the restart', async () => {
  const wal = await openLog('log', { logger })
  await wal.append('entry')
  void wal.consumer('a', { stallTimeoutMs: 1 }).run(() => Promise.reject(new Error('quoted')), { onError: 'retry' })
  await expect.poll(() => problems('log')).toMatchObject([{ kind: 'consumer' }])
  cpSync('log', 'crashed', { recursive: true })
  await wal.close()
  expect(await problems('crashed')).toMatchObject([{ kind: 'crashed' }])

  await using _restarted = await openLog('crashed', { logger })
  await expect.poll(() => problems('crashed')).toEqual([])
  await expect.poll(() => readFileSync('crashed/watermark').includes('quoted')).toBe(false)
})

it('does not take a live writer for crashed if it has no lock record, or no lock file', async () => {
  const wal = await openLog('log', { logger })
  onTestFinished(() => wal.close().catch(() => undefined))
  await expect.poll(async () => (await info('log')).writer.state).toBe('open')
  writeFileSync('log/lock', '')
  expect((await info('log')).writer.state).not.toBe('crashed')
  rmSync('log/lock')
  expect((await info('log')).writer.state).toBe('unknown')
})

it('keeps the crash and the errors of other consumers after a seek, until entries are erased', async () => {
  const wal = await openLog('log', { logger })
  await wal.append('1', { key: 'k' })
  await wal.appendBatch(['2', '3'])
  for (const name of ['a', 'b']) {
    await wal.consumer(name).checkpoint(1)
    void wal.consumer(name).run(() => Promise.reject(new Error(`${name} fails`)), { onError: 'retry' })
  }
  const reported = async () => (await readWriterReport(nodeFileSystem, 'log'))?.consumers.map(({ error }) => error)
  await expect.poll(reported).toEqual(['a fails', 'b fails'])
  cpSync('log', 'crashed', { recursive: true })
  await wal.close()

  await change('consumers seek crashed a end')
  // The failed call had the entries 2 and 3, so the cause can still be ahead.
  await change('consumers seek crashed b 3')
  await change('delete-key crashed k --yes')
  const { health, consumers } = await info('crashed')
  expect(health.problems).toMatchObject([{ kind: 'crashed' }])
  expect(consumers.map(({ error }: { error?: string }) => error)).toEqual([undefined, 'b fails'])
  expect(await inspectorState('crashed')).toMatchObject({ writer: { state: 'crashed' } })

  // An error can quote an entry, so what erases entries must not keep it.
  await change('compact crashed --up-to 4')
  expect(readFileSync('crashed/watermark').includes('fails')).toBe(false)
})
