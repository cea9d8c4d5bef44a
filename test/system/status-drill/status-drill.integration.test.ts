// Can an operator learn from `walrus-wal info --json` alone whether anything is wrong, since when, why, and what to do?
// Each test starts a real service, breaks one thing, and checks the command from outside. Where the fault can be
// removed, it then checks that the alarm ends. The tests mostly wait, because a writer is silent only after a minute.
import { readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { beforeAll, describe, expect, it, vi } from 'vitest'
import type { Problem } from '../../../src/common/types/reports.js'
import { requireRoot } from '../../helpers/machine.js'
import { assertBuildIsFresh } from '../../helpers/project.js'
import { BAD_INDEX, type Expected, QUOTE, READERS, type ServiceOptions, Site } from './site.js'

beforeAll(assertBuildIsFresh)

const QUIET = { code: 0, health: { ok: true, problems: [] } }
const AT_ENTRY = { index: BAD_INDEX, text: QUOTE }
const PATIENT = { stallTimeoutMs: 600_000 }

const FAILING_READERS: [string, ServiceOptions, Problem['kind'], Expected][] = [
  ['a consumer stops', { readers: ['consumer'], mode: 'stops' }, 'consumer', AT_ENTRY],
  ['a consumer retries', { readers: ['consumer'] }, 'consumer', AT_ENTRY],
  ['a consumer fails before its first checkpoint', { readers: ['consumer'], badIndex: 1 }, 'consumer', { index: 1 }],
  ['a handler hangs', { readers: ['consumer'], mode: 'hangs' }, 'consumer', { text: 'stalled' }],
  ['forwardToHttp() gets 503', { readers: ['http'] }, 'consumer', { text: '503' }],
  ['project() meets a refused row', { readers: ['project'] }, 'view', AT_ENTRY],
  ['project() cannot reach its database', { readers: ['project'], mode: 'unreachable' }, 'view', { text: QUOTE }],
  ['a read model throws', { readers: ['readModel'] }, 'view', AT_ENTRY],
  ['scanLog() fails', { readers: ['scanLog'], mode: 'stops' }, 'view', AT_ENTRY],
  ['scanLog() fails under retry()', { readers: ['scanLog'] }, 'view', AT_ENTRY],
  ['a shipper cannot upload', { readers: ['shipper'] }, 'shipper', { name: 'archive', text: QUOTE }],
]

describe.concurrent('walrus-wal info', { timeout: 300_000 }, () => {
  it('raises no alarm for an idle log, also after a minute', async () => {
    await using site = new Site()
    await site.start({ readers: READERS, ...PATIENT })
    await site.ask('append')
    await sleep(70_000)
    expect(await site.info()).toMatchObject(QUIET)
  })

  it('reports a writer that hangs, until it continues', async () => {
    await using site = new Site()
    await site.start()
    await site.waitFor({ health: { reportedAt: expect.any(Number) } })
    site.signal('SIGSTOP')
    await sleep(55_000)
    await site.waitForAlarm(['silent'])
    site.signal('SIGCONT')
    await site.waitFor(QUIET)
  })

  it('reports a writer that has lost its lock file, and so may write no status', async () => {
    await using site = new Site()
    await site.start()
    await site.waitFor({ health: { reportedAt: expect.any(Number) } })
    rmSync(join(site.log, 'lock'))
    await vi.waitUntil(async () => (await site.ask('tryAppend')) === 'failed', { timeout: 60_000 })
    await sleep(55_000)
    await site.waitForAlarm(['silent'])
  })

  it('raises no alarm for six healthy readers, except between a kill and the restart', async () => {
    await using site = new Site()
    await site.start({ readers: READERS, ...PATIENT })
    await site.ask('append', 200)
    const running = ['consumer', 'http', 'project', 'readModel', 'walrus.view.scanLog'].map(name =>
      expect.objectContaining({ name, state: 'running' }),
    )
    await site.waitFor({ ...QUIET, consumers: expect.arrayContaining(running) })
    await site.stop()
    expect(await site.info()).toMatchObject(QUIET)
    await site.start()
    await site.kill()
    await site.waitForAlarm(['crashed'], { isDated: false })
    await site.start()
    expect(await site.info()).toMatchObject(QUIET)
  })

  it('shows the error of a short outage, and raises no alarm', async () => {
    await using site = new Site()
    site.break()
    await site.start({ readers: ['project'], ...PATIENT })
    await site.ask('append')
    await site.waitFor({ ...QUIET, consumers: [{ state: 'retrying', error: QUOTE, failedIndex: BAD_INDEX }] })
    await site.stop()
    expect(site.filesWithQuote()).toEqual([])
  })

  it.each(FAILING_READERS)('names the reader if %s, until it recovers', async (_, options, kind, expected) => {
    await using site = new Site()
    site.break()
    await site.start(options)
    await site.ask('append')
    await site.waitForAlarm([kind], { name: options.readers![0]!, ...expected })
    if (options.mode === 'stops') {
      await site.stop()
      await site.waitForAlarm([kind], expected)
    }

    site.mend()
    if (options.mode === 'stops') await site.start()
    await site.waitFor(QUIET)
    await vi.waitUntil(() => site.filesWithQuote().length === 0, { timeout: 60_000, interval: 1000 })
  })

  it('shows no stale problem after a kill, and keeps no old text after the restart', async () => {
    await using site = new Site()
    site.break()
    await site.start({ readers: ['project'] })
    await site.ask('append')
    await site.waitForAlarm(['view'], AT_ENTRY)
    await site.kill()
    await site.waitForAlarm(['crashed'], { isDated: false })
    site.mend()
    await site.start({ readers: ['project'], ...PATIENT })
    await site.waitFor(QUIET)
    expect(site.filesWithQuote()).toEqual([])
  })

  it('reports a log at maxBytes, and the view that holds it', async () => {
    await using site = new Site()
    site.break()
    await site.start({ readers: ['project'], maxBytes: 256 << 10 })
    expect(await site.ask('fill')).toBe('paused')
    await site.waitForAlarm(['max-bytes', 'view'], { text: "'project'" })
    await site.waitForAlarm(['view', 'max-bytes'], AT_ENTRY)
    site.mend()
    await site.waitFor(QUIET)
  })

  it('raises no alarm during a healthy import at maxBytes', async () => {
    await using site = new Site()
    await site.start({ readers: ['consumer'], mode: 'slow', maxBytes: 256 << 10, ...PATIENT })
    await site.ask('startImport')
    // This outlasts the ten seconds that a reader gets for its first advance.
    for (let pausedSamples = 0; pausedSamples < 12; await sleep(1000)) {
      const info = await site.info()
      expect(info).toMatchObject(QUIET)
      if (info.writer.state === 'paused') pausedSamples++
    }
  })

  it('reports an import at maxBytes whose reader hangs', async () => {
    await using site = new Site()
    site.break()
    await site.start({ readers: ['consumer'], mode: 'hangs', maxBytes: 256 << 10, ...PATIENT })
    await site.ask('startImport')
    await site.waitForAlarm(['max-bytes'], { text: "'consumer'" })
  })

  it('reports a full disk, and a reader that fails only then', async () => {
    requireRoot('mount')
    await using site = new Site()
    site.mountSmallDisk()
    await site.start({ readers: ['consumer'], mode: 'hangs' })
    await site.ask('append')
    const junk = join(site.disk, 'junk')
    expect(() => writeFileSync(junk, Buffer.alloc(8 << 20))).toThrow('ENOSPC')
    site.break()
    await site.ask('append', 1) // It fits into the last page of the segment.
    expect(await site.ask('fill')).toBe('paused')
    await site.waitForAlarm(['disk-full', 'consumer'])
    await site.waitForAlarm(['consumer', 'disk-full'])
    site.mend()
    rmSync(junk)
    await site.waitFor(QUIET)
  })

  it('reports a failed log with its cause', async () => {
    await using site = new Site()
    await site.start()
    await site.ask('append')
    expect(await site.ask('breakSegment')).toBe('failed')
    await site.waitForAlarm(['failed'], { text: 'EBADF' })
    await site.kill()
    await site.start()
    await site.waitFor(QUIET)
  })

  it('reports corruption once the service has read it', async () => {
    await using site = new Site()
    await site.start()
    await site.ask('append')
    await site.ask('rotate')
    await site.ask('append')
    await site.stop()
    const [oldest] = readdirSync(site.log)
      .filter(name => name.endsWith('.wal'))
      .sort()
    const bytes = readFileSync(join(site.log, oldest!))
    bytes.write('?', bytes.indexOf('entry 4'))
    writeFileSync(join(site.log, oldest!), bytes)

    await site.start()
    expect(await site.ask('read', 5)).toBe('WAL_CORRUPT')
    await site.waitForAlarm(['corrupt'], { text: 'walrus-wal verify' })
  })

  it('reports a lost view on a closed log, and on a running one', async () => {
    await using site = new Site()
    await site.start({ readers: ['scanLog'], mode: 'stops' })
    await site.ask('append')
    await site.stop()
    await site.start()
    await site.ask('rotate')
    await site.ask('trim')
    await site.stop()
    expect(await site.info()).toMatchObject(QUIET)
    rmSync(join(site.log, 'snapshots'), { recursive: true })
    await site.waitForAlarm(['lost-view'], { name: 'scanLog', isDated: false })
    await site.start()
    await site.waitForAlarm(['view', 'lost-view'], { name: 'scanLog' })
  })
})
