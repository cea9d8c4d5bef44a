import { rmSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { copyWal, repairWal } from '../../src/admin/index.js'
import { internalsOf } from '../../src/core/internals.js'
import {
  type ConsumerOptions,
  type Encoding,
  type Entry,
  json,
  type RunOptions,
  structured,
  type Wal,
} from '../../src/index.js'
import { shareWal } from '../../src/shared/index.js'
import { SimulatedFileSystem } from '../../src/testing/index.js'
import { type LogOptions, openLog } from '../helpers/open-log.js'
import { CAN_SHARE } from '../helpers/platform.js'
import { flipBit } from '../helpers/small-log.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { IS_SOAK } from '../helpers/tier.js'
import { until } from '../helpers/waiting.js'
import { keep, MODES, quickly, recordingLogger } from './fixtures.js'

const KEY = { key: 'customer-7' }
const encoding = json<string>()
const open = async (options: LogOptions = {}, fs = new SimulatedFileSystem()) =>
  keep(await openLog(fs, { logger: recordingLogger().logger, ...options, encoding }))

const lettersOf = async (log: Pick<Wal<unknown>, 'replay'>, key = KEY.key) =>
  (await log.replay({ key, from: 'start' }).toArray()).map(({ data }) => data)

function refuseAddresses(entries: readonly Entry<string>[]): void {
  if (entries.some(({ data }) => data.includes('@'))) throw new Error('refused')
}

type SendOptions = RunOptions<string> & {
  name?: string
  handler?: (entries: readonly Entry<string>[]) => unknown
  filters?: ConsumerOptions<string>
}

describe.each(MODES)('the dead letters of a deleted key (%j)', mode => {
  function send(wal: Wal<string>, deadLetter: RunOptions<string>['deadLetter'], options: SendOptions = {}) {
    const { name = 'mail', handler = refuseAddresses, filters, ...rest } = options
    const consumer = keep(wal.consumer(name, filters))
    const running = consumer.run(async entries => void (await handler(entries)), {
      onError: 'dead-letter',
      deadLetter,
      maxRejectionsInRow: Infinity,
      ...mode,
      ...rest,
    })
    const done = () => Promise.race([consumer.waitForCaughtUp(), running])
    const stop = () => consumer.close().then(() => running)
    return { consumer, running, done, stop, finish: () => done().then(stop) }
  }

  /** A log with one entry, which has become a dead letter. */
  async function withLetter(options: LogOptions = {}) {
    const [fs, deadFs] = [new SimulatedFileSystem(), new SimulatedFileSystem()]
    const [wal, dead] = [await open(options, fs), await open(options, deadFs)]
    await wal.append('old@', KEY)
    await send(wal, dead).finish()
    expect(await lettersOf(dead)).toEqual(['old@'])
    return { wal, dead, fs, deadFs }
  }

  it.each(['log', 'function'])('skips an entry that is deleted while it waits for the sink (%s)', async kind => {
    const [wal, dead] = [await open(), await open()]
    await wal.appendEntries([
      { data: 'old@', ...KEY },
      { data: 'bob@', key: 'customer-8' },
    ])
    let deletion: Promise<number> | undefined
    const handler = async (entries: readonly Entry<string>[]) => {
      await (deletion ??= wal.deleteKey(KEY.key, 'erased'))
      refuseAddresses(entries)
    }
    const mail = send(wal, kind === 'log' ? dead : async ({ data }) => void (await dead.append(data!)), { handler })
    const events: string[] = []
    for (const name of ['skip', 'deadLetter'] as const)
      mail.consumer.on(name, ({ index }) => events.push(`${name} ${index}`))

    await until(() => events.length === 2)
    expect(events.sort()).toEqual(['deadLetter 2', 'skip 1'])
    expect((await dead.replay().toArray()).map(({ data }) => data)).toEqual(['bob@'])
  })

  it('leaves the deleted entries out of a chunk that has expired', async () => {
    const [wal, dead] = [await open(), await open()]
    await wal.appendEntries(['a', 'b', 'b', 'a', undefined].map(key => ({ key, data: `${key}`, timestamp: 1 })))
    await wal.deleteKey('b', 'erased')
    await send(wal, dead, { maxAgeMs: 3_600_000 }).finish()
    expect((await dead.replay().toArray()).map(({ data }) => data).sort()).toEqual(['a', 'a', 'undefined'])
  })

  it.each<ConsumerOptions<string>>([
    {},
    { filter: ({ data }) => data.includes('@') },
    { filterMetadata: ({ firstVersion }) => firstVersion === undefined },
  ])('deletes them when it reads the deletion, whatever the filters say (case %#)', async filters => {
    const { wal, dead } = await withLetter()
    await wal.deleteKey(KEY.key, 'erased')
    const handler = vi.fn()
    await send(wal, dead, { filters, handler }).finish()
    expect(await lettersOf(dead)).toEqual([])
    expect(await dead.get(2)).toMatchObject({ ...KEY, data: 'erased' })
    expect(handler).toHaveBeenCalledTimes(Object.keys(filters).length === 0 ? 1 : 0)
  })

  it('deletes a letter that is being written when the deletion is read', async () => {
    const deadFs = new SimulatedFileSystem()
    const [wal, dead] = [await open(), await open({}, deadFs)]
    let release!: () => void
    const gate = new Promise<void>(resolve => (release = resolve))
    deadFs.slow = () => gate
    const mail = send(wal, dead)
    await wal.append('old@', KEY)
    await until(() => dead.lastIndex === 1)
    await wal.deleteKey(KEY.key, 'erased')
    await sleep(20)
    release()
    await mail.finish()
    expect(await lettersOf(dead)).toEqual([])
  })

  it("copies nothing from an entry with deletes: 'earlier', and keeps the dead-letter log readable", async () => {
    const [wal, dead] = [await open(), keep(await openLog(undefined, { encoding: structured<string>() }))]
    const mail = send(wal, dead)
    await wal.append('old@', KEY).then(mail.done)
    await wal.append('new', { ...KEY, deletes: 'earlier' }).then(mail.done)
    await dead.compact()
    expect((await dead.replay().toArray()).map(({ data }) => data)).toEqual([null])
  })

  const upcasting = json({ upcast: value => (value as string).trim() })
  it.each<[string, Encoding<string>]>([
    ['an upcast', upcasting],
    [
      'an encoding around an upcast',
      { ...upcasting, name: 'wrapped', encode: data => Buffer.from(` ${JSON.stringify(data)}`) },
    ],
    ['a custom encoding', { ...encoding, name: 'custom', encode: data => encoding.encode(data.trim()) }],
  ])('keeps the dead-letter log readable with %s that rejects null', async (_what, encoding) => {
    const [wal, dead] = [await open(), keep(await openLog(undefined, { encoding }))]
    const mail = send(wal, dead)
    await wal.append('old@', KEY).then(mail.done)
    await wal.append('new', { ...KEY, deletes: 'earlier' }).then(mail.done)

    const received: unknown[] = []
    await send(dead, async () => {}, { handler: entries => received.push(...entries.map(({ data }) => data)) }).finish()
    expect(received).toEqual(['old@', null])
    expect((await dead.replay().toArray()).map(({ data }) => data)).toEqual(['old@', null])
    expect((await dead.get(2)).data).toBe(null)
  })

  it('deletes the letter of an entry that has the headers of another letter', async () => {
    const [wal, dead] = [await open(), await open()]
    const mail = send(wal, dead)
    await wal.append('old@', { ...KEY, headers: { 'walrus-deletion': 'true' } }).then(mail.done)
    await wal.deleteKey(KEY.key, 'erased').then(mail.done)
    expect(await lettersOf(dead)).toEqual([])
  })

  it('deletes them although a repair has lost one of them', async () => {
    const { wal, dead, deadFs } = await withLetter()
    await wal.appendBatch(['lost@', 'last@'], KEY)
    await send(wal, dead).finish()
    const { path } = dead.segments()[0]!
    await dead.close()
    flipBit(deadFs, path, deadFs.contents(path).indexOf('lost@'))
    await repairWal('/log', { strategy: 'salvage', dryRun: false, output: '/repaired', fileSystem: deadFs })

    const repaired = await open({ directory: '/repaired' }, deadFs)
    await wal.deleteKey(KEY.key, 'erased')
    await send(wal, repaired).finish()
    expect(await lettersOf(repaired)).toEqual([])
  })

  it('writes nothing and reads no key for deletions of keys without letters', async () => {
    const { wal, dead } = await withLetter()
    const cursor = vi.spyOn(internalsOf(dead)!.log, 'cursor')
    await wal.appendEntries(
      Array.from({ length: 500 }, (_, i) => ({ key: `k${i % 50}`, data: '', deletes: 'earlier' })),
    )
    await send(wal, dead).finish()
    expect([dead.lastIndex, cursor.mock.calls.length]).toEqual([1, 0])
  })

  it('keeps the letters of a reused key, for a slower consumer and after a replay', async () => {
    const { wal, dead } = await withLetter()
    await send(wal, dead, { name: 'slow' }).finish()
    await wal.deleteKey(KEY.key, 'erased')
    await wal.append('new@', KEY)
    await send(wal, dead).finish()
    await send(wal, dead, { name: 'slow' }).finish()
    await send(wal, dead, { name: 'replay', handler() {} }).finish()
    expect(await lettersOf(dead)).toEqual(['new@', 'new@'])
  })

  it('deletes them at the reuse of a key whose deletion was erased', async () => {
    const { wal, dead } = await withLetter()
    await wal.deleteKey(KEY.key, 'erased')
    await wal.compact({ upTo: await wal.append('new@', KEY) })
    await send(wal, dead).finish()
    expect(await lettersOf(dead)).toEqual(['new@'])
  })

  it('keeps the letter of deleteKey() itself, also through later deletions', async () => {
    const [wal, dead] = [await open(), await open()]
    const mail = send(wal, dead, { handler: () => Promise.reject(new Error('refused')) })
    for (const round of [1, 2]) {
      await wal.append('old@', KEY).then(mail.done)
      await wal.deleteKey(KEY.key, `erased ${round}`).then(mail.done)
    }
    const letters = await dead.replay(KEY).toArray()
    expect(letters.map(({ data, headers }) => [data, headers!['walrus-deletion']])).toEqual([
      ['erased 1', 'true'],
      ['erased 2', 'true'],
    ])
  })

  it('tells its own letters from those of another log, also once it has forgotten their epoch', async () => {
    const { wal, dead, fs } = await withLetter()
    const other = await open()
    await other.append('other@', KEY)
    await send(other, dead).finish()
    await dead.append('not a letter', KEY)
    const { epochId } = internalsOf(wal)!.history.parse(await wal.entryId(1))

    const { lines, logger } = recordingLogger()
    let reopened = wal
    for (let restart = 0; internalsOf(reopened)!.history.epochs.some(({ id }) => id === epochId); restart++) {
      expect(restart).toBeLessThan(200)
      await reopened.close()
      reopened = await open({ logger }, fs)
      await reopened.append('filler')
      await reopened.rotate()
      await reopened.truncateBefore(reopened.lastIndex + 1)
    }

    await reopened.deleteKey(KEY.key, 'erased')
    await send(reopened, dead, { name: 'renamed' }).finish()
    expect(await lettersOf(dead)).toEqual(['other@', 'not a letter'])

    await reopened.deleteConsumer('mail')
    await send(reopened, dead).finish()
    expect(await lettersOf(dead)).toEqual(['other@', 'not a letter'])
    expect(lines).toContain('error: a deletion has left a dead letter')
  })

  it('deletes them although retention has removed their entries', async () => {
    const { wal, dead } = await withLetter()
    await wal.truncateBefore(2)
    await wal.deleteKey(KEY.key, 'erased')
    await send(wal, dead).finish()
    expect(await lettersOf(dead)).toEqual([])
  })

  it('deletes the letters from before a copy', async () => {
    const { wal, dead } = await withLetter()
    const copy = await open()
    await copyWal(wal, copy)
    await copy.deleteKey(KEY.key, 'erased')
    await send(copy, dead).finish()
    expect(await lettersOf(dead)).toEqual([])
  })

  it.each(['truncation', 'restore'])('deletes the letter of an entry that a %s has removed', async kind => {
    const fs = new SimulatedFileSystem()
    let wal = await open({}, fs)
    const dead = await open()
    await wal.append('first')
    await wal.close()
    const backup = fs.crashImage({ seed: 1 })
    wal = await open({}, fs)
    await wal.appendBatch(['filler', 'filler', 'old@'], KEY)
    await send(wal, dead).finish()

    if (kind === 'restore') wal = await open({}, backup)
    else await wal.deleteConsumer('mail').then(() => wal.truncateAfter(1))
    await wal.deleteKey(KEY.key, 'erased')
    await send(wal, dead).finish()
    expect(await lettersOf(dead)).toEqual([])
  })

  it('lets two consumers delete the same letters at once', async () => {
    const { wal, dead } = await withLetter()
    const senders = [send(wal, dead), send(wal, dead, { name: 'other' })]
    await Promise.all(senders.map(({ done }) => done()))
    await wal.deleteKey(KEY.key, 'erased')
    await Promise.all(senders.map(({ finish }) => finish()))
    expect([await lettersOf(dead), dead.lastIndex]).toEqual([[], 3])
  })

  it('ends if two logs are each other’s dead letters', async () => {
    const { wal, dead } = await withLetter()
    const [forth, back] = [send(wal, dead), send(dead, wal, { handler() {} })]
    await wal.deleteKey(KEY.key, 'erased').then(forth.done).then(back.done)
    expect([await lettersOf(dead), wal.lastIndex, dead.lastIndex]).toEqual([[], 2, 2])
  })

  it('waits before the deletion while the dead-letter log is full', async () => {
    const { lines, logger } = recordingLogger()
    const { wal, dead } = await withLetter({ logger })
    const full = vi.spyOn(internalsOf(dead)!.log as never as { acceptEncoded(): never }, 'acceptEncoded')
    full.mockImplementation(() => {
      throw Object.assign(new Error('full'), { code: 'WAL_NO_SPACE' })
    })
    await wal.deleteKey(KEY.key, 'erased')
    const mail = send(wal, dead, { retry: quickly })
    await until(() => full.mock.calls.length > 2)
    expect(mail.consumer.checkpointIndex).toBe(1)
    expect(lines).toContain('error: dead-letter log is full, waiting')
    full.mockRestore()
    await mail.finish()
    expect(await lettersOf(dead)).toEqual([])
  })

  it('stops before the deletion if the letters cannot be deleted', async () => {
    const { wal, dead } = await withLetter()
    await dead.close()
    await wal.deleteKey(KEY.key, 'erased')
    const { running, consumer } = send(wal, dead)
    await expect(running).rejects.toMatchObject({
      code: 'WAL_CLOSED',
      message: expect.stringMatching(/^Cannot delete/),
    })
    expect(consumer.checkpointIndex).toBe(1)
  })

  it('deletes nothing if the entries that must stay exceed one batch', async () => {
    const { wal, dead } = await withLetter({ maxEntryBytes: 4096, maxBatchBytes: 4096 })
    for (const filler of ['x', 'y']) await dead.append(filler.repeat(3000), KEY)
    await wal.deleteKey(KEY.key, 'erased')
    await expect(send(wal, dead).running).rejects.toThrow(/key 'customer-7' .* do not fit in one batch/)
    expect(await lettersOf(dead)).toHaveLength(3)
  })

  it('neither loses a live letter nor keeps a deleted one after a power loss at any operation', async () => {
    const fs = new SimulatedFileSystem()
    const openBoth = async (disk: SimulatedFileSystem) =>
      [await open({ sync: 'never' }, disk), await open({ sync: 'never', directory: '/dead' }, disk)] as const
    const [wal, dead] = await openBoth(fs)
    await wal.append('old@', KEY)
    await send(wal, dead).finish()
    await dead.append('not a letter', KEY)
    await wal.append('waiting@', KEY)
    fs.syncAll()

    const images: SimulatedFileSystem[] = []
    fs.onOperation = () => images.push(fs.crashImage({ seed: 0 }), fs.crashImage({ seed: images.length + 2 }))
    await wal.deleteKey(KEY.key, 'erased')
    await send(wal, dead).finish()
    fs.onOperation = undefined

    const outcomes = new Set<number>()
    for (const image of [...images, fs.crashImage({ seed: 0 })]) {
      const [wal, dead] = await openBoth(image)
      await send(wal, dead).finish()
      outcomes.add(wal.lastIndex)
      const expected = wal.lastIndex === 3 ? ['not a letter'] : ['old@', 'not a letter', 'waiting@']
      expect(await lettersOf(dead)).toEqual(expected)
    }
    expect(outcomes.size).toBe(2)
  })

  it.runIf(CAN_SHARE)('deletes them in a shared log', async () => {
    const root = tempDirectory('letters')
    onTestFinished(() => rmSync(root, { recursive: true }))
    const [wal, dead] = [await open(), keep(await shareWal(root, { encoding }))]
    const mail = send(wal, dead)
    await wal.append('old@', KEY).then(mail.done)
    await wal.deleteKey(KEY.key, 'erased')
    await wal.append('new@', KEY).then(mail.finish)
    await internalsOf(dead)!.shared!.catchUp()
    expect(await lettersOf(dead)).toEqual(['new@'])
  })

  it('keeps exactly the live entries through random deletions, delays and restarts', async () => {
    let seed = 1
    const random = (n: number) => (seed = (seed * 48_271) % 2_147_483_647) % n
    const [wal, dead] = [await open(), await open()]
    const handler = (entries: readonly Entry<string>[]) => sleep(random(3)).then(() => refuseAddresses(entries))
    const start = (i: number) => send(wal, dead, { name: `c${i}`, handler })
    const senders = [start(0), start(1)]
    const live = new Map<string, string[]>()
    for (let i = 0; i < (IS_SOAK ? 3000 : 200); i++) {
      const [key, action] = [`k${random(8)}`, random(20)]
      if (action < 5) live.set(key, [])
      if (action < 4) await wal.deleteKey(key, 'erased')
      else if (action < 18) {
        await wal.append(`${i}@`, { key, deletes: action === 4 ? 'earlier' : undefined })
        live.set(key, [...(live.get(key) ?? []), `${i}@`])
      } else if (action === 18) await wal.compact()
      else senders[i % 2] = await senders[i % 2]!.stop().then(() => start(i % 2))
      if (random(10) === 0) await senders[random(2)]!.done()
    }
    await Promise.all(senders.map(({ finish }) => finish()))

    for (const [key, addresses] of live) {
      const letters = await dead.replay({ key, from: 'start' }).toArray()
      const stored = new Set(letters.map(({ data, headers }) => `${headers!['walrus-consumer']} ${data}`))
      expect(stored).toEqual(new Set(addresses.flatMap(address => [`c0 ${address}`, `c1 ${address}`])))
    }
  })
})

it.each(['the same process', 'a restart'])("overwrites both copies of a handler's error in %s", async kind => {
  const fs = new SimulatedFileSystem()
  let wal = await open({}, fs)
  await wal.append('old@example.org', KEY)
  const consumer = wal.consumer('mail')
  await expect(consumer.run(([entry]) => Promise.reject(new Error(`Unknown: ${entry!.data}`)))).rejects.toThrow()
  consumer.seek('end')
  await consumer.checkpoint()
  const hasText = () =>
    fs.listSync('/log/consumers').some(name => fs.contents(`/log/consumers/${name}`).includes('old@'))
  expect(hasText()).toBe(true)

  if (kind === 'a restart') wal = await wal.close().then(() => open({}, fs))
  const again = wal.consumer('mail')
  await Promise.all([again.run(() => undefined), again.drain()])
  expect(hasText()).toBe(false)
})
