import { cpSync, mkdirSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { internalsOf } from '../../../src/common/internals.js'
import { resize } from '../../../src/common/tuning.js'
import { openMemoryWal, SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { Random } from '../../../src/extensions/testing/simulation/random.js'
import { type AggregatesOptions, aggregates, json, type Wal } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { CountingFileSystem } from '../../helpers/disks/counting-file-system.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { checkAgainstReplay } from '../../helpers/model/aggregates.js'
import { closeAfterEach, type Disk, type LogOptions, openLog } from '../../helpers/open-log.js'
import { canLinkDirectories, linkDirectory } from '../../helpers/platform.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { IS_SOAK } from '../../helpers/tier.js'
import { useTuning } from '../../helpers/use-tuning.js'
import { turns, until, walError } from '../../helpers/waiting.js'

const STATES = '/log/states'
const SECRET = 'ada@example.com'
const track = closeAfterEach(() => undefined)

const times = <T>(length: number, value: T) => Array.from({ length }, () => value)
const open = async (disk: Disk, options: LogOptions = {}) =>
  track(await openLog(disk, { reserveBytes: 0, ...options, encoding: json<unknown>() }))
const fill = (wal: Wal<unknown>, count: number, value: unknown = 1, key = 'k') =>
  wal.appendBatch(times(count, value), { key })

let folded = 0
const sums = {
  initial: () => ({ sum: 0 }),
  evolve({ sum }: { sum: number }, n: unknown) {
    folded++
    return { sum: (sum * 31 + Number(n)) % 1_000_003 }
  },
}
const latest = { initial: (): unknown => '', evolve: (_: unknown, event: unknown) => event }

/** Checks that a new instance loads the same with and without `snapshots`. Returns how many events the former folded. */
async function load<State>(wal: Wal<unknown>, options?: AggregatesOptions<State, unknown>, key = 'k'): Promise<number> {
  const domain = options ?? (sums as unknown as AggregatesOptions<State, unknown>)
  const outcome = (snapshots: string | undefined) =>
    aggregates(wal, { ...domain, snapshots })
      .load(key)
      .catch(error => error.code ?? error)

  const expected = await outcome(undefined)
  folded = 0
  expect(await outcome(domain.snapshots ?? 's')).toStrictEqual(expected)
  return folded
}

/** Opens a log whose key 'k' has a stored state at version 300. */
async function stored<State>(
  setup: LogOptions & { domain?: AggregatesOptions<State, unknown>; value?: unknown } = {},
  fs = new SimulatedFileSystem(),
) {
  const { domain, value, ...options } = setup
  const first = await open(fs, options)
  await fill(first, 300, value)
  await load(first, domain)
  await first.close()
  return { fs, wal: await open(fs, options) }
}

function files(fs: SimulatedFileSystem): string[] {
  return fs.listSync('/log').includes('states') ? fs.listSync(STATES).map(name => `${STATES}/${name}`) : []
}
const holdsSecret = (fs: SimulatedFileSystem) => files(fs).some(path => fs.contents(path).includes(SECRET))

describe('a load', () => {
  it('folds only the events after the stored state', async () => {
    const { wal } = await stored()
    await fill(wal, 7)
    expect(await load(wal)).toBe(7)
  })

  it('still uses the state after 110 restarts', async () => {
    const { fs, wal } = await stored()
    await wal.close()
    for (let i = 0; i < 110; i++) {
      const next = await open(fs)
      await next.append(1, { key: 'other' })
      await next.close()
    }
    expect(await load(await open(fs))).toBe(0)
  })

  it('ignores the state after evolve, initial or the name has changed', async () => {
    const evolve = (state: { sum: number }) => sums.evolve(state, 2)
    for (const change of [{ evolve }, { initial: () => ({ sum: 1 }) }, { snapshots: 's-2' }])
      expect(await load((await stored()).wal, { ...sums, ...change })).toBe(300)
  })

  it('never uses the name of another aggregate on the same open log', async () => {
    const wal = await open(new SimulatedFileSystem())
    const adding = (step: number) => (sum: number) => sum + step
    const startingAt = (start: number) => () => start
    const first = { initial: startingAt(0), evolve: adding(1), snapshots: 's' }
    aggregates(wal, first)

    for (const change of [{ evolve: adding(10) }, { initial: startingAt(5) }]) {
      expect(() => aggregates(wal, { ...first, ...change })).toThrow(/already uses the snapshots name 's'.* globalThis/)
    }
    aggregates(wal, { ...first, initial: startingAt(0) })
    aggregates(wal, { ...first, evolve: adding(10), snapshots: 'tens' })
  })

  it('refuses a second evaluation of the module, and keeps the first result usable', async () => {
    const wal = await open(new SimulatedFileSystem())
    await wal.appendBatch([5, 7], { key: 'account' })
    const evaluateModule = () => aggregates(wal, { initial: () => 0, evolve: (sum: number) => sum + 1, snapshots: 's' })

    const kept = evaluateModule()
    expect(evaluateModule).toThrow(/evaluates that module again, keep the result on globalThis/)
    expect((await kept.load('account')).state).toBe(2)
  })

  it('needs a new name to notice a changed helper', async () => {
    let rate = 1
    const domain = { initial: () => 0, evolve: (sum: number) => sum + rate }
    const { wal } = await stored({ domain })
    rate = 2
    expect((await aggregates(wal, { ...domain, snapshots: 's' }).load('k')).state).toBe(300)
    expect((await aggregates(wal, { ...domain, snapshots: 's-2' }).load('k')).state).toBe(600)
  })

  it('ignores the state after truncateAfter() has given its versions to other entries', async () => {
    const { wal } = await stored()
    await wal.truncateAfter(250)
    await fill(wal, 50, 2)
    expect(await load(wal)).toBe(300)
  })

  it('ignores a state that has outlived its entries in a power loss', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await open(fs, { sync: 'never' })
    await fill(wal, 300)
    await load(wal)
    await until(() => files(fs).some(path => !path.endsWith('.tmp')))
    const [path] = files(fs)

    const rebooted = fs.crashImage({ seed: 0 })
    const after = await open(rebooted)
    await rebooted.createDirectory(STATES)
    rebooted.place(path!, fs.contents(path!))
    await fill(after, 300, 2)
    expect(await load(after)).toBe(300)
  })

  it('ignores the files of another log, and of a later state of a restored one', async () => {
    const root = tempDirectory('states')
    onTestFinished(() => rmSync(root, { recursive: true }))
    const wal = await open(join(root, 'log'))
    await fill(wal, 150)
    await wal.backup(join(root, 'restored'))
    await fill(wal, 150)
    await load(wal)
    await wal.compact()
    await wal.backup(join(root, 'later'))
    await wal.close()
    expect(readdirSync(join(root, 'later'))).not.toContain('states')

    for (const name of ['restored', 'other']) {
      const other = await open(join(root, name))
      await fill(other, 300 - other.lastIndex, 2)
      cpSync(join(root, 'log/states'), join(root, name, 'states'), { recursive: true })
      expect(await load(other)).toBe(300)
      await other.close()
    }
  })

  it('starts over after each kind of deletion', async () => {
    const { wal } = await stored()
    await wal.deleteKey('k', 0)
    expect(await load(wal)).toBe(0)
    await fill(wal, 150)
    expect(await load(wal)).toBe(150)
    await wal.compact()
    await wal.append(5, { key: 'k', deletes: 'earlier' })
    expect(await load(wal)).toBe(1)
  })

  it('ends for a key that came back, and whose deletion was then truncated', async () => {
    const wal = await open(new SimulatedFileSystem())
    const states = aggregates(wal, { ...sums, snapshots: 's' })
    await fill(wal, 5)
    await wal.deleteKey('k', 0)
    await states.update('k', () => times(150, 1))
    await states.load('k')
    await wal.compact()
    await wal.truncateBefore(await wal.firstLiveIndex())
    await load(wal)
  })

  it('fails like a replay once the first entries are gone', async () => {
    const { wal } = await stored()
    await wal.truncateBefore(10, { keepHeld: false })
    await walError(aggregates(wal, { ...sums, snapshots: 's' }).load('k'), 'WAL_TRUNCATED')
  })

  it('ignores a file with any flipped bit or missing end', async () => {
    const { fs, wal } = await stored({ clock: new ManualClock() })
    const [path] = files(fs)
    const intact = Buffer.from(fs.contents(path!))
    // Keeps the loads from replacing the file.
    fs.failNth(1, { error: 'EIO', sticky: true, filter: ({ kind }) => kind === 'create' })
    expect(await load(wal)).toBe(0)

    for (let at = 0; at < intact.length; at += IS_SOAK ? 1 : 7) {
      for (const damaged of [intact.subarray(0, at), intact.map((byte, i) => (i === at ? byte ^ 4 : byte))]) {
        fs.place(path!, damaged)
        expect(await load(wal)).toBe(300)
      }
    }
  })

  it('equals a replay through random operations and restarts', async () => {
    const random = new Random(7)
    const fs = new SimulatedFileSystem()
    const clock = new ManualClock()
    let wal = await open(fs, { clock })
    let live = aggregates(wal, { ...sums, snapshots: 's' })
    let resumed = 0

    for (let step = 0; step < (IS_SOAK ? 6000 : 250); step++) {
      const key = `k${random.below(2)}`
      const events = times(1 + random.below(120), random.below(99))
      const choice = random.below(100)
      if (choice < 40) await wal.appendBatch(events, { key })
      else if (choice < 80)
        await live.update(key, () => events).catch(error => expect(error.code).toBe('WAL_TRUNCATED'))
      else if (choice < 84) await wal.append(1, { key, deletes: choice % 2 ? 'key' : 'earlier' })
      else if (choice < 90) await wal.truncateAfter(Math.max(wal.firstIndex - 1, wal.lastIndex - random.below(200)))
      else if (choice < 91)
        await wal.truncateBefore(wal.firstIndex + random.below(wal.lastIndex - wal.firstIndex + 2), { keepHeld: false })
      else if (choice < 93) await wal.compact()
      else if (choice < 96) {
        await wal.close()
        wal = await open(fs, { clock })
        live = aggregates(wal, { ...sums, snapshots: 's' })
      }
      clock.advance(200)

      const count = await load(wal, sums, key)
      const { first, last } = await wal.versions(key)
      if (count > 0 && count < last - first + 1) resumed++
    }
    expect(resumed).toBeGreaterThan(20)
  })

  describe('with a state stored every second version', () => {
    useTuning({ snapshotVersions: 2 })

    it('equals a replay under concurrent commands and truncations', () =>
      checkAgainstReplay(encoding => openMemoryWal({ encoding }), {
        truncations: ['truncateAfter', 'truncateBefore', 'reset', 'deleteKey', 'trim'],
        numRuns: IS_SOAK ? 1000 : 20,
        snapshots: 's',
      }))
  })
})

describe('a state above the size limit', () => {
  it('is not read', async () => {
    const { wal } = await stored()
    onTestFinished(resize({ stateFileMaxBytes: 100 }))
    expect(await load(wal)).toBe(300)
  })

  it('is not stored, with a warning', async () => {
    onTestFinished(resize({ stateFileMaxBytes: 100 }))
    const { logger, lines } = fakeLogger()
    const { fs } = await stored({ logger })
    expect(files(fs)).toEqual([])
    expect(lines.filter(({ level }) => level === 'warn')).toHaveLength(1)
  })
})

describe('storing', () => {
  it('keeps a Map, Set, Date, BigInt and Buffer', async () => {
    const evolve = ({ n }: { n: bigint }) => {
      folded++
      return { n: n + 1n, map: new Map([[1, new Set([new Date(5)])]]), bytes: Buffer.from('ab') }
    }
    const domain = { initial: () => ({ n: 0n }), evolve }
    expect(await load((await stored({ domain })).wal, domain)).toBe(0)
  })

  it('keeps a state with a cycle', async () => {
    const evolve = () => {
      folded++
      const node = { children: [] as unknown[] }
      node.children.push(node)
      return node
    }
    const domain = { initial: () => ({ children: [] as unknown[] }), evolve }
    expect(await load((await stored({ domain })).wal, domain)).toBe(0)
  })

  it('gives a typed array its own ArrayBuffer', async () => {
    const evolve = (counts: Uint8Array) => {
      folded++
      return new Uint8Array(counts.buffer.slice(0)).map(n => n + 1)
    }
    const domain = { initial: (): Uint8Array => new Uint8Array(2), evolve }
    const { wal } = await stored({ domain })
    await fill(wal, 1)
    expect(await load(wal, domain)).toBe(1)
  })

  it.runIf(canLinkDirectories())('does not follow a symbolic link in place of the directory', async () => {
    const root = tempDirectory('states')
    onTestFinished(() => rmSync(root, { recursive: true }))
    const outside = join(root, 'outside')
    mkdirSync(outside)
    writeFileSync(join(outside, 'state.tmp'), 'not ours')

    const wal = await open(join(root, 'log'), { logger: fakeLogger().logger })
    linkDirectory(outside, join(root, 'log', 'states'))
    await fill(wal, 100)
    await load(wal)
    await walError(wal.compact(), 'WAL_IO')
    await wal.close()
    expect(readdirSync(outside)).toEqual(['state.tmp'])
  })

  it('refuses a class instance, with one warning', async () => {
    class Money {
      readonly #cents: number
      constructor(cents: number) {
        this.#cents = cents
      }
      plus = () => new Money(this.#cents + 1)
    }
    class Empty {}

    class Items extends Array {}
    class Index extends Map {}
    const values = [
      new Money(0),
      new Empty(),
      new Items(),
      new Index(),
      { [Symbol('s')]: 1 },
      Object.assign([], { note: new Empty() }),
      Object.assign(new Map(), { note: 1 }),
      Object.assign(Buffer.alloc(1), { note: 1 }),
      new Map([[new Empty(), 1]]),
      new Map([[1, [new Set([new Empty()])]]]),
      {
        get isDue() {
          return Date.now() > 0
        },
      },
    ]

    for (const value of values) {
      const fs = new SimulatedFileSystem()
      const { logger, lines } = fakeLogger()
      const wal = await open(fs, { logger })
      const states = aggregates(wal, { initial: () => ({ value }), evolve: state => state, snapshots: 's' })
      for (const key of 'ab') await states.update(key, () => times(100, 1))
      await wal.close()
      expect(files(fs)).toEqual([])
      expect(lines.filter(({ level }) => level === 'warn')).toMatchObject([{ snapshots: 's' }])
    }
  })

  it('writes a busy key rarely, a large state more rarely, and the newest one at close()', async () => {
    const writesIn2Seconds = async (bytes: number) => {
      const fs = new SimulatedFileSystem()
      const clock = new ManualClock()
      let writes = 0
      fs.onOperation = ({ kind, path }) => {
        if (kind === 'rename' && path.startsWith(STATES)) writes++
      }
      const wal = await open(fs, { clock })
      const domain = { ...sums, initial: () => ({ sum: 0, padding: 'x'.repeat(bytes) }) }
      const padded = {
        ...domain,
        evolve: (state: { sum: number; padding: string }) => ({ ...state, ...sums.evolve(state, 1) }),
      }
      const states = aggregates(wal, { ...padded, snapshots: 's' })
      for (let i = 0; i < 40; i++) {
        await states.update('k', () => times(100, 1))
        await turns(1)
        clock.advance(50)
      }
      const count = writes
      await wal.close()
      expect(await load(await open(fs), padded)).toBe(0)
      return count
    }
    expect(await writesIn2Seconds(0)).toBeLessThanOrEqual(8)
    expect(await writesIn2Seconds(2_000_000)).toBe(1)
  })

  it('keeps the lock until a write has ended, and starts none after close()', async () => {
    const fs = new SimulatedFileSystem()
    const clock = new ManualClock()
    const gate = deferred<void>()
    fs.slow = ({ kind, path }) => (kind === 'write' && path.startsWith(STATES) ? gate.promise : undefined)
    const wal = await open(fs, { clock })
    const states = aggregates(wal, { ...sums, snapshots: 's' })
    await states.update('k', () => times(100, 1))

    const last = states.update('k', () => times(100, 1)).catch(() => undefined)
    await turns()
    const closing = wal.close()
    await turns(20)
    expect(await fs.isLocked('/log/lock')).toBe(true)

    gate.resolve()
    await Promise.all([closing, last])
    const { operations } = fs
    clock.advance(60_000)
    await turns()
    expect([fs.operations, fs.openFiles]).toEqual([operations, 0])
  })

  it('fails no command on a full disk, leaves no partial file, and continues later', async () => {
    const fs = new SimulatedFileSystem()
    const clock = new ManualClock()
    const { logger, lines } = fakeLogger()
    const wal = await open(fs, { clock, logger })
    const states = aggregates(wal, { ...sums, snapshots: 's' })
    fs.failNth(1, {
      error: 'ENOSPC',
      sticky: true,
      filter: ({ kind, path }) => kind === 'write' && path.startsWith(STATES),
    })
    await states.update('k', () => times(100, 1))
    await until(() => lines.some(({ level }) => level === 'warn'))
    expect([wal.status, files(fs)]).toEqual(['open', []])

    fs.clearFaults()
    await states.update('k', () => times(100, 1))
    await wal.close()
    expect(await load(await open(fs))).toBe(0)
  })

  it('creates the directory again if it was deleted', async () => {
    const root = tempDirectory('states')
    onTestFinished(() => rmSync(root, { recursive: true }))
    const wal = await open(root)
    for (let round = 0; round < 2; round++) {
      rmSync(join(root, 'states'), { recursive: true, force: true })
      await fill(wal, 100)
      await load(wal)
      await wal.compact()
      expect(await load(wal)).toBe(0)
    }
    await wal.close()
  })

  it('gives its space to the entries once the log has retention.maxBytes', async () => {
    const fs = new SimulatedFileSystem()
    const first = await open(fs)
    // Only a log from 0.1.0 can have stored states without being known as an event store.
    vi.spyOn(internalsOf(first)!.log.writer!, 'recordFacts').mockResolvedValue()
    await aggregates(first, { initial: () => 0, evolve: () => 1, snapshots: 's' }).update('k', () => times(100, 1))
    await first.close()
    expect(files(fs)).toHaveLength(1)

    await (await open(fs, { retention: { maxBytes: 1 << 20 } })).close()
    expect(files(fs)).toEqual([])
  })

  it('is not reported as an unrecognized file', async () => {
    const { logger, lines } = fakeLogger()
    const { wal } = await stored({ logger })
    expect((await wal.verify()).findings).toEqual([])
    expect(lines.filter(({ level, message }) => level === 'warn' || message?.includes('unrecognized'))).toEqual([])
  })
})

describe('erasure', () => {
  const secret = { domain: latest, value: SECRET }

  it('is durable when compact() resolves, in a program without the option', async () => {
    const { fs, wal } = await stored(secret)
    fs.syncAll()
    expect(holdsSecret(fs)).toBe(true)
    await wal.deleteKey('k', 0)
    await wal.compact()
    expect(files(fs.crashImage({ seed: 0 }))).toEqual([])
  })

  it('covers the earlier state of a key that came back', async () => {
    const { fs, wal } = await stored(secret)
    fs.syncAll()
    await wal.deleteKey('k', 0)
    await aggregates(wal, { ...latest, snapshots: 's' }).update('k', () => times(100, 'new'))
    await wal.compact()
    expect(files(fs)).toHaveLength(1)
    for (let seed = 0; seed < 10; seed++) expect(holdsSecret(fs.crashImage({ seed }))).toBe(false)
  })

  it('wins a race with a write', async () => {
    const fs = new SimulatedFileSystem()
    const clock = new ManualClock()
    const wal = await open(fs, { clock })
    const states = aggregates(wal, { ...latest, snapshots: 's' })
    for (let delay = 0; delay < 10; delay++) {
      fs.slow = ({ path }) => (path.startsWith(STATES) ? turns(delay) : undefined)
      await states.update('k', () => times(100, SECRET))
      await states.update('k', () => times(100, SECRET))
      await wal.deleteKey('k', 0)
      await wal.compact()
      expect(holdsSecret(fs)).toBe(false)
      clock.advance(1000)
      await turns(6 * delay)
      expect(holdsSecret(fs)).toBe(false)
    }
  })

  it('fails compact() if a file cannot be removed', async () => {
    const { fs, wal } = await stored(secret)
    await wal.deleteKey('k', 0)
    fs.failNth(1, { error: 'EIO', filter: ({ kind, path }) => kind === 'unlink' && path.startsWith(STATES) })
    await walError(wal.compact(), 'WAL_IO')
    await wal.compact()
    expect(files(fs)).toEqual([])
  })

  it('is done when compact() has compressed an NDJSON log', async () => {
    const { fs, wal } = await stored({ ...secret, format: 'ndjson' })
    await wal.deleteKey('k', 0)
    await wal.truncateBefore(await wal.firstLiveIndex())
    await wal.compact({ compress: true })
    expect(files(fs)).toEqual([])
  })

  it('keeps current states, and files that are not its own', async () => {
    const { fs, wal } = await stored()
    fs.place(`${STATES}/notes.txt`, Buffer.from('mine'))
    await wal.compact()
    expect(files(fs)).toHaveLength(2)
    expect(await load(wal)).toBe(0)
  })

  const causes = {
    'a deletion': (wal: Wal<unknown>) => wal.deleteKey('k', 0),
    'a head truncation': (wal: Wal<unknown>) => wal.truncateBefore(2, { keepHeld: false }),
    'a tail truncation': (wal: Wal<unknown>) => wal.truncateAfter(299),
  }
  it.each(Object.entries(causes))('removes a stale file of an NDJSON log soon after %s', async (_, makeStale) => {
    for (const trigger of ['timer', 'close', 'restart']) {
      const clock = new ManualClock()
      const options = { format: 'ndjson', clock } as const
      let { fs, wal } = await stored({ ...secret, ...options })
      await makeStale(wal)
      if (trigger === 'restart') {
        fs = fs.killImage({ seed: 0 })
        wal = await open(fs, options)
      }
      expect(holdsSecret(fs)).toBe(true)

      if (trigger === 'close') await wal.close()
      else clock.advance(5000)
      await until(() => files(fs).length === 0)
    }
  })
})

describe.each(['written', 'checked'])('a head truncation beside states that the process has %s', how => {
  /** The keys 'a', 'b' and 'c' start at the indexes 1, 301 and 601. */
  async function setUp() {
    const fs = new SimulatedFileSystem()
    const counting = new CountingFileSystem(fs)
    const reopen = () => open(counting.fileSystem, { clock: new ManualClock() })
    let wal = await reopen()
    for (const key of ['a', 'b', 'c']) {
      await fill(wal, 300, `state of ${key}`, key)
      await load(wal, latest, key)
    }
    await until(() => files(fs).filter(path => !path.endsWith('.tmp')).length === 3)
    if (how === 'checked') {
      await wal.close()
      wal = await reopen()
      await wal.compact()
    }
    counting.clear()
    return {
      wal,
      reads: () => counting.calls(/^open \w{32}-\w{32}$/),
      kept: () => ['a', 'b', 'c'].filter(key => files(fs).some(path => fs.contents(path).includes(`state of ${key}`))),
    }
  }

  it.each([
    [301, ['b', 'c']],
    [302, ['c']],
  ])('before %i reads and removes only those that lost entries', async (index, expected) => {
    const { wal, reads, kept } = await setUp()
    await wal.truncateBefore(index, { keepHeld: false })
    await wal.close()
    expect(kept()).toEqual(expected)
    expect(reads()).toBe(3 - expected.length)
  })

  it.each(
    Object.entries({
      'a deletion': (wal: Wal<unknown>) => wal.deleteKey('c', 0),
      'a tail truncation': (wal: Wal<unknown>) => wal.truncateAfter(899),
    }),
  )('does not hide %s from the same sweep', async (_, makeStale) => {
    const { wal, kept } = await setUp()
    await makeStale(wal)
    await wal.truncateBefore(2, { keepHeld: false })
    await wal.close()
    expect(kept()).toEqual(['b'])
  })

  it('removes the state of a key whose deletion it truncates', async () => {
    const { wal, kept } = await setUp()
    await wal.deleteKey('c', 0)
    await wal.truncateBefore(await wal.append(1), { keepHeld: false })
    await wal.close()
    expect(kept()).toEqual([])
  })
})
