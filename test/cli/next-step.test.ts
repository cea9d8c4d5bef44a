// `info` must not advise a restart that meets the same error, and must name the remedy without loss first.
import { cpSync, mkdirSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { firstValueFrom } from 'rxjs'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { directoryStore, restoreWal, shipWal } from '../../src/extensions/ship/index.js'
import { nodeFileSystem } from '../../src/file-system/node.js'
import { project, type Wal } from '../../src/index.js'
import { scanLog } from '../../src/rxjs.js'
import { useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { openLog } from '../helpers/open-log.js'
import { readProjectFile } from '../helpers/project-files.js'

useWorkingDirectory()

const { logger } = fakeLogger()
const POLL = { interval: 200 }
const RUNBOOK = readProjectFile('docs/operations/runbook.md')

async function problems(log = 'log'): Promise<{ kind: string; name?: string; message: string; next: string }[]> {
  return JSON.parse((await walrus(`info ${log} --json`)).out).health.problems
}

/** A problem whose step leads to this section, and not to a restart. */
function sentTo(kind: string, section: string) {
  const next = expect.toSatisfy((text: string) => text.endsWith(`#${section}`) && !/restart/i.test(text))
  return { kind, next }
}

/** Three sealed segments of two entries. */
async function filledLog(): Promise<Wal<string>> {
  const wal = await openLog('log', { logger })
  for (let i = 0; i < 3; i++) {
    await wal.appendBatch(['first', 'second'])
    await wal.rotate()
  }
  return wal
}

const segments = (log = 'log') =>
  readdirSync(log)
    .filter(name => name.endsWith('.wal'))
    .sort()

function damage(path: string, text: string): void {
  const bytes = readFileSync(path)
  bytes.write('?', bytes.indexOf(text))
  writeFileSync(path, bytes)
}

/** The files of an open log are what a kill would leave. */
async function leaveCrashed(wal: Wal<string>): Promise<void> {
  cpSync('log', 'crashed', { recursive: true })
  await wal.close()
}

describe('a reader that no restart can help', () => {
  it('is a projection whose database was restored, while the log is open and after it has closed', async () => {
    const wal = await filledLog()
    const position = await wal.entryId(1)
    await wal.consumer('database').checkpoint(6)
    await wal.truncateBefore(5, { keepHeld: false })
    const run = project(wal, 'database', { readPosition: () => position, apply: () => false })
    await expect(run).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
    await expect.poll(problems, POLL).toMatchObject([sentTo('view', 'recover-a-view')])
    await wal.close()
    expect(await problems()).toMatchObject([sentTo('view', 'recover-a-view')])
  })

  it('is a scanLog() view whose new revision has no migration', async () => {
    const count = (wal: Wal<string>, revision: number) =>
      firstValueFrom(scanLog(wal, 'all', { initial: () => 0, evolve: sum => sum + 1, revision }))
    {
      await using wal = await filledLog()
      await count(wal, 1)
      await wal.truncateBefore(5)
    }
    await using wal = await openLog('log', { logger })
    await expect(count(wal, 2)).rejects.toThrow('migration')
    await expect.poll(problems, POLL).toMatchObject([sentTo('view', 'recover-a-view')])
  })

  it('is a consumer whose entries were deleted', async () => {
    await using wal = await filledLog()
    await wal.consumer('mailer').checkpoint(1)
    await wal.truncateBefore(5, { keepHeld: false })
    await expect(wal.consumer('mailer').run(() => {})).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
    await expect.poll(problems, POLL).toMatchObject([sentTo('consumer', 'recover-a-consumer')])
  })

  it('is a consumer that had stopped for another reason before trim deleted its entries', async () => {
    {
      await using wal = await filledLog()
      await wal.consumer('mailer').checkpoint(1)
      await expect(wal.consumer('mailer').run(() => JSON.parse('bug'))).rejects.toThrow('bug')
    }
    expect(await problems()).toMatchObject([{ next: expect.stringMatching(/Fix the cause.*Only then.*restart/) }])
    expect((await walrus('trim log --before 5')).err).toMatch(/catch up, or take a backup.*--force/)
    await walrus('trim log --before 5 --force')
    expect(await problems()).toMatchObject([sentTo('consumer', 'recover-a-consumer')])
  })

  it('is a consumer that had processed nothing before trim deleted its entries', async () => {
    {
      await using wal = await filledLog()
      await wal.consumer('mailer').seek('start')
    }
    await walrus('trim log --before 5 --force')
    expect(await problems()).toMatchObject([sentTo('consumer', 'recover-a-consumer')])
    await using wal = await openLog('log', { logger })
    await expect(wal.consumer('mailer').run(() => {})).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
  })

  it('is a consumer whose checkpoint is corrupt', async () => {
    {
      await using wal = await filledLog()
      await wal.consumer('mailer').checkpoint(1)
    }
    writeFileSync('log/consumers/mailer', Buffer.alloc(8192))
    expect(await problems()).toMatchObject([sentTo('consumer', 'a-segment-is-corrupt')])
    expect((await walrus('verify log')).out).toContain('"start" repeats entries, but skips none')
  })

  it('is a shipper whose archive has another owner', async () => {
    mkdirSync('archive')
    await using wal = await filledLog()
    const shipper = await shipWal(wal, directoryStore('archive'), { intervalMs: 20 })
    await shipper.flush()
    await restoreWal(directoryStore('archive'), 'promoted', { promote: true })
    await wal.append('late')
    await expect.poll(problems, POLL).toMatchObject([sentTo('shipper', 'the-archive-is-lagging')])
  })
})

describe('a crashed writer', () => {
  it('is not dated at its last report, after which it may have gone on working', async () => {
    await leaveCrashed(await filledLog())
    expect((await problems('crashed'))[0]).not.toHaveProperty('since')
  })

  it('is told to start if nothing else is wrong', async () => {
    await leaveCrashed(await filledLog())
    expect(await problems('crashed')).toMatchObject([{ kind: 'crashed', next: expect.stringContaining('start it') }])
    await (await openLog('crashed', { logger })).close()
  })

  it('is not told to start if recovery would refuse its newest segment', async () => {
    const wal = await filledLog()
    for (const data of ['spoiled', 'intact']) await wal.append(data)
    await leaveCrashed(wal)
    damage(`crashed/${segments('crashed').at(-1)}`, 'spoiled')

    const first = { kind: 'crashed', next: expect.stringContaining('Fix any other problem') }
    expect(await problems('crashed')).toMatchObject([first, sentTo('corrupt', 'a-segment-is-corrupt')])
    await expect(openLog('crashed', { logger })).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
  })

  it('is told of a full disk, and of the slowest consumer', async () => {
    const wal = await filledLog()
    await wal.consumer('active').checkpoint(5)
    await wal.consumer('retired').checkpoint(1)
    await leaveCrashed(wal)
    const freeBytes = vi.spyOn(nodeFileSystem, 'freeBytes').mockResolvedValue(4096)
    onTestFinished(() => freeBytes.mockRestore())
    const full = {
      ...sentTo('disk-full', 'the-disk-is-full'),
      name: 'retired',
      message: expect.stringMatching(/keeps 5 entries .* for consumer 'retired'/),
    }
    expect(await problems('crashed')).toMatchObject([{ kind: 'crashed' }, full])
  })
})

it('blames no consumer of a small log for a full disk', async () => {
  {
    await using wal = await openLog('log', { logger })
    await wal.appendBatch(['first', 'second'])
    await wal.consumer('mailer').checkpoint(1)
  }
  const freeBytes = vi.spyOn(nodeFileSystem, 'freeBytes').mockResolvedValue(0)
  onTestFinished(() => freeBytes.mockRestore())
  expect((await walrus('info log')).out).toContain('1 problem: disk-full\n')
})

it('blames no view for a full disk if only the active segment has entries that it has not saved', async () => {
  {
    await using wal = await openLog('log', { logger })
    await firstValueFrom(scanLog(wal, 'count', { initial: () => 0, evolve: count => count + 1 }))
    await wal.appendBatch(Array(20).fill('x'.repeat(100_000)))
  }
  const freeBytes = vi.spyOn(nodeFileSystem, 'freeBytes').mockResolvedValue(0)
  onTestFinished(() => freeBytes.mockRestore())
  expect((await walrus('info log')).out).toContain('1 problem: disk-full\n')
})

it('blames no entry of a chunk once the entries of a stopped consumer are deleted', async () => {
  {
    await using wal = await filledLog()
    const consumer = wal.consumer('mailer')
    await consumer.checkpoint(2)
    await expect(consumer.run(() => Promise.reject(new Error('Refused')))).rejects.toThrow()
  }
  expect((await problems())[0]?.message).toContain('the entries 3 to 4')
  await walrus('trim log --before 7 --force')
  expect((await problems())[0]?.message).toMatch(/Unprocessed entries were deleted(?!.*later entry)/)
})

it('names a consumer in the first line that is behind and does not run, but no shipper', async () => {
  mkdirSync('archive')
  await using wal = await filledLog()
  await (await shipWal(wal, directoryStore('archive'))).close()
  await wal.append('unshipped')
  await wal.consumer('mailer').checkpoint(1)
  const out = expect.stringContaining('ok so far; behind and not running: mailer\n')
  await expect.poll(() => walrus('info log'), POLL).toMatchObject({ status: 0, out })
})

it('names a consumer in the first line while only one of its keys is retrying', async () => {
  await using wal = await openLog('log', { logger })
  const delivered: string[] = []
  const send = ([entry]: readonly { key?: string | undefined }[]) =>
    entry!.key === 'bad' ? Promise.reject(new Error('refused')) : void delivered.push(entry!.key!)
  void wal.consumer('hooks').run(send, { onError: 'retry', concurrency: 2, maxAgeMs: 60_000 })
  await wal.append('entry', { key: 'bad' })
  await expect.poll(() => wal.consumers(), POLL).toMatchObject([{ retryingKeys: 1 }])
  await wal.append('entry', { key: 'good' })
  await expect.poll(() => delivered, POLL).toEqual(['good'])

  const out = expect.stringMatching(/ok so far; retrying: hooks\n.*\nhooks .* running\n/s)
  await expect.poll(() => walrus('info log'), POLL).toMatchObject({ status: 0, out })
})

it.each<[string, () => string[]]>([
  ['the oldest segments', () => segments().slice(0, 2)],
  ['a segment in the middle', () => segments().slice(1, 2)],
  ['the newest segment', () => segments().slice(-1)],
  ['every segment', segments],
  ['the manifest', () => ['manifest']],
])('says to move %s back before it offers a repair', async (_, choose) => {
  await (await filledLog()).close()
  const names = choose()
  for (const name of names) renameSync(`log/${name}`, name)
  for (const command of ['info log', 'verify log', 'repair log --dry-run']) {
    const { out, err } = await walrus(command)
    expect(out + err, command).toMatch(/move them back.*(repair|salvage)/s)
  }
  await expect(openLog('log', { logger })).rejects.toThrow('move them back')

  for (const name of names) renameSync(name, `log/${name}`)
  expect(await walrus('verify log')).toMatchObject({ status: 0 })
})

it('names a backup before a repair that loses entries', async () => {
  await (await filledLog()).close()
  rmSync(`log/${segments()[1]}`)
  expect((await walrus('verify log')).out).toMatch(/has a backup.*walrus-wal repair/)
  expect((await walrus('repair log --dry-run')).out).toMatch(/backup may have them.*salvage keeps/s)
})

it('names the runbook if a view is ahead of a restored log', async () => {
  await using wal = await filledLog()
  const position = await wal.entryId(6)
  await wal.truncateAfter(4)
  const run = project(wal, 'database', { readPosition: () => position, apply: () => false })
  await expect(run).rejects.toThrow('runbook.md#recover-a-view')
})

describe('the runbook', () => {
  const parts = RUNBOOK.split(/^(?=#+ )/m)
  const viewParts = parts.filter(part => /^#+ Recover a (view|read model)/.test(part))

  it('has every section that info links to', () => {
    const anchors = RUNBOOK.match(/(?<=^## ).*/gm)!.map(heading => heading.toLowerCase().replaceAll(' ', '-'))
    const linked = readProjectFile('src/cli/support/next-step.ts').match(/(?<=')[a-z]+(-[a-z]+){2,}(?=')/g)!
    expect(anchors).toEqual(expect.arrayContaining(linked))
  })

  it('recovers each kind of view in at most 400 words, with the remedies that lose entries last', () => {
    const [introduction, ...kinds] = viewParts.map(part => part.split(/\s+/).length)
    expect(kinds).toHaveLength(3)
    for (const words of kinds) expect(introduction! + words).toBeLessThanOrEqual(400)
    for (const part of viewParts) expect(part).not.toMatch(/\| Too low.*\| Exact/s)
  })
})
