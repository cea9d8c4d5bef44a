import { firstValueFrom } from 'rxjs'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { backupWal, inspectWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, health, json, type WalFollower } from '../../../src/index.js'
import { scanLog } from '../../../src/rxjs.js'
import { deferred } from '../../../src/util/waiters.js'
import { actAs } from '../../helpers/act-as.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { openLog } from '../../helpers/open-log.js'
import { until } from '../../helpers/waiting.js'

const LISTED = { retention: { maxBytes: 1 << 20, holdForConsumers: ['total'] } }
const SUM = {
  initial: () => 0,
  evolve: (sum: number, cents: number) => sum + cents,
  onDelete: (sum: number) => sum,
  revision: 1,
  directory: '/views',
}
const FAULTY = {
  evolve(sum: number, cents: number): number {
    if (cents === 4242) throw Object.assign(new RangeError(`${cents} is too much`), { code: 'E_MUCH' })
    return sum + cents
  },
}

const view = (follower: WalFollower<number>, options = {}) => scanLog(follower, 'total', { ...SUM, ...options })

async function setUp(options = {}) {
  const fileSystem = new SimulatedFileSystem()
  const { logger, lines } = fakeLogger()
  const warnings = () => lines.filter(({ level }) => level === 'warn').map(({ message }) => message)
  const common = { encoding: json<number>(), fileSystem, logger }
  const wal = await openLog(fileSystem, { ...common, ...options })
  onTestFinished(() => wal.close())
  async function follow() {
    const follower = await followWal('/log', common)
    onTestFinished(() => follower.close())
    await follower.catchUp()
    return follower
  }
  async function query(more = {}) {
    await using follower = await follow()
    return await firstValueFrom(view(follower, more))
  }
  /** Leaves the view running. */
  async function start(more = {}) {
    const follower = await follow()
    const total = view(follower, more)
    const errors: unknown[] = []
    total.subscribe({ error: error => errors.push(error) })
    await firstValueFrom(total)
    return { follower, errors, query: () => follower.catchUp().then(() => firstValueFrom(total)) }
  }
  const marks = (prefix = '@view') => fileSystem.listSync('/log/consumers').filter(name => name.startsWith(prefix))
  const heldAfter = () => wal.consumers().map(({ checkpointIndex }) => checkpointIndex)
  await wal.append(100, { key: 'ada' })
  return { fileSystem, wal, warnings, follow, query, start, marks, heldAfter }
}

describe('a failed view', () => {
  const STOPPED = { holdKind: 'follower-view', state: 'stopped', failedIndex: 2, error: { code: 'E_MUCH' } }

  test.each([{}, { hold: false }, { moveHold: async () => {} }])('fails only its own health(): %j', async options => {
    const { wal, follow, start } = await setUp()
    const { follower, errors } = await start({ ...FAULTY, ...options })
    await wal.append(4242)
    await until(() => errors.length > 0)

    expect(health(follower).reasons).toEqual([expect.stringMatching(/total.*4242 is too much.*entry 2/)])
    expect(follower.consumers()).toMatchObject([STOPPED])
    expect([health(wal).ok, health(await follow()).ok]).toEqual([true, true])
  })

  test('is stopped for other processes, without its message, until a start has caught up', async () => {
    const { fileSystem, wal, query, marks } = await setUp()
    await query()
    await wal.append(4242)
    await expect(query(FAULTY)).rejects.toThrow('too much')
    for (const rows of [wal.consumers(), (await inspectWal('/log', { fileSystem })).consumers])
      expect(rows).toMatchObject([STOPPED])
    const stored = JSON.parse(fileSystem.contents(`/log/consumers/${marks()[0]}`).toString())
    expect(stored).toEqual({ name: 'RangeError', code: 'E_MUCH', index: 2, since: expect.any(Number) })

    // This start is in another half hour, so it replaces the mark.
    using _ = vi.spyOn(Date, 'now').mockReturnValue(Date.now() + 1_800_000)
    const duringStart: unknown[] = []
    await query({ evolve: (sum: number) => duringStart.push(...wal.consumers()) + sum })
    expect(duringStart).toMatchObject([STOPPED])
    expect(wal.consumers()).toMatchObject([{ state: 'idle', checkpointIndex: 2 }])
  })

  test.each(['{"name":', 'null', '{"name":1,"since":1}'])('keeps its hold if its mark has %s', async text => {
    const { fileSystem, wal, query, marks } = await setUp()
    await query()
    fileSystem.place(`/log/consumers/${marks()[0]}`, Buffer.from(text))
    expect(wal.consumers()).toMatchObject([{ state: 'idle', checkpointIndex: 1 }])
  })

  test('fails health() after truncateAfter() has ended it', async () => {
    const { wal, start } = await setUp()
    const { follower, errors } = await start()
    await wal.truncateAfter(0)
    await until(() => errors.length > 0)
    expect(health(follower).ok).toBe(false)
  })
})

describe('a lost folder', () => {
  test('is refused after an erasure, until it follows the advice', async () => {
    const { fileSystem, wal, query } = await setUp()
    await wal.append(5)
    await wal.deleteKey('ada', 0)
    expect(await query()).toBe(105)
    await wal.compact()
    await fileSystem.rename('/views', '/lost')

    const message = expect.stringMatching(`deleteConsumer\\('${wal.consumers()[0]!.name}'\\).*hold: false`)
    await expect(query()).rejects.toMatchObject({ code: 'WAL_ERASED', message })
    expect(await query({ hold: false })).toBe(5)
    expect(wal.consumers()).toEqual([])
  })

  test("does not start again with from: 'start', except as a report", async () => {
    const { fileSystem, wal, query } = await setUp(LISTED)
    await query()
    await wal.append(5)
    await wal.truncateBefore(2)
    await fileSystem.rename('/views', '/lost')
    for (const directory of ['/views', '/new-volume'])
      await expect(query({ from: 'start', directory })).rejects.toThrow('It has run before')
    expect(await query({ from: 'start', directory: '/report', hold: false })).toBe(5)
  })
})

describe('a view whose snapshots are ahead of a restored log', () => {
  async function restore({ isErased }: { isErased: boolean }) {
    const { fileSystem, wal, query } = await setUp()
    await wal.append(5)
    await wal.deleteKey('ada', 0)
    await query()
    if (isErased) await wal.compact()
    await wal.backup('/backup')
    for (const expected of [106, 107]) {
      await wal.append(1)
      expect(await query()).toBe(expected)
    }
    await wal.close()
    await fileSystem.rename('/log', '/old')
    await backupWal('/backup', '/log', { fileSystem })
    return { fileSystem, query }
  }

  test('is rebuilt if no entry was erased', async () => {
    const { query } = await restore({ isErased: false })
    expect(await query()).toBe(105)
  })

  test('is refused after an erasure, until its folder is deleted', async () => {
    const { fileSystem, query } = await restore({ isErased: true })
    await expect(query()).rejects.toMatchObject({ code: 'WAL_ERASED' })
    await fileSystem.rename('/views', '/deleted')
    expect(await query()).toBe(5)
  })

  test('leaves out the erased entries with hold: false', async () => {
    const { query } = await restore({ isErased: true })
    expect(await query({ hold: false })).toBe(5)
  })
})

test("a view with from: 'start' holds its entries before its first save, and can start again after a failure", async () => {
  const { wal, query } = await setUp()
  await wal.append(4242)
  await wal.truncateBefore(2)
  await expect(query({ from: 'start', ...FAULTY })).rejects.toThrow('too much')
  await wal.truncateBefore(3, { keepHeld: true })
  expect(await query({ from: 'start' })).toBe(4242)
})

test('a view rolls back after its new release has restarted', async () => {
  const { wal, query } = await setUp()
  await query()
  await wal.truncateBefore(2)
  const next = { revision: 2, migrations: [{ from: 1, to: 2, migrate: (sum: number) => -sum }] }
  for (const expected of [-99, -98, -97]) {
    await wal.append(1)
    expect(await query(next)).toBe(expected)
  }
  expect(await query()).toBe(103)
})

test("a start opens no checkpoint of the writer's consumers", async () => {
  const { fileSystem, wal, query } = await setUp()
  await wal.consumer('mailer').seek('end')
  await query()
  const openSync = vi.spyOn(fileSystem, 'openSync')
  await query()
  expect(openSync.mock.calls.flat()).not.toContain('/log/consumers/mailer')
})

describe('two processes on one directory', () => {
  test('both answer, and the second one saves once the first has stopped', async () => {
    const { fileSystem, wal, start, marks, heldAfter } = await setUp(LISTED)
    const old = await start({ saveIntervalMs: 3_600_000 })
    await wal.append(5)
    const saved = fileSystem.listSync('/views/total')
    const next = await start({ saveIntervalMs: 1 })
    expect([await old.query(), await next.query()]).toEqual([105, 105])
    expect(fileSystem.listSync('/views/total')).toEqual(saved)

    await old.follower.close()
    await wal.append(1)
    await until(() => heldAfter().join() === '3' && marks('@reader').length === 0)
    expect(next.errors).toEqual([])
  })

  test('compact() waits for the one that does not save, but retention does not', async () => {
    const { wal, start, marks, heldAfter } = await setUp()
    const old = await start({ saveIntervalMs: 1 })
    vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] })
    onTestFinished(() => void vi.useRealTimers())
    const next = await start()
    expect(marks('@reader')).toEqual([expect.stringMatching(/^@reader\.total\.\w+\.1\.1\./)])

    await wal.append(5)
    await Promise.all([next.query(), old.query().then(() => old.follower.close())])
    expect(heldAfter()).toEqual([2])
    await wal.truncateBefore(3)
    await next.follower.close()
    expect(marks('@reader')).toEqual([])
  })

  test('the one that does not save continues from the newest snapshot if retention passes it', async () => {
    const { fileSystem, wal, follow, start, heldAfter } = await setUp()
    await start({ saveIntervalMs: 1 })
    const [reached, resumed] = [deferred<void>(), deferred<void>()]
    fileSystem.slow = ({ path }) => {
      if (!path.includes('@reader')) return undefined
      reached.resolve()
      return resumed.promise
    }
    const follower = await follow()
    const total = firstValueFrom(view(follower))
    await reached.promise
    await wal.append(5)
    await until(() => heldAfter().join() === '2')
    await wal.truncateBefore(3)
    await follower.catchUp()
    resumed.resolve()
    expect(await total).toBe(105)
  })

  test('a failure of the second one leaves the first healthy, and holds nothing', async () => {
    const { wal, query, start, marks } = await setUp()
    const old = await start({ saveIntervalMs: 3_600_000 })
    await wal.append(4242)
    await expect(query(FAULTY)).rejects.toThrow('too much')
    expect([health(old.follower).ok, wal.consumers()[0]!.state, marks('@reader')]).toEqual([true, 'idle', []])
  })
})

describe('a volume that is mounted within another of the same device', () => {
  /** Without an inode, no mount is known, as in 0.5.0. */
  function mount(fileSystem: SimulatedFileSystem, inode: bigint | undefined): void {
    const identify = SimulatedFileSystem.prototype.identify.bind(fileSystem)
    Object.assign(fileSystem, {
      mountPoint: () => (inode === undefined ? undefined : '/views'),
      identify: async (paths: string[]) =>
        (await identify(paths)).map((found, at) =>
          found && inode && paths[at] === '/views' ? { ...found, inode } : found,
        ),
    })
  }

  test('leaves the hold of a directory at its path on the enclosing volume', async () => {
    const { fileSystem, wal, query, heldAfter } = await setUp(LISTED)
    await query()
    await fileSystem.rename('/views', '/covered')
    mount(fileSystem, 1001n)
    await wal.append(5)
    await query()
    expect(heldAfter().sort()).toEqual([1, 2])
  })

  test('has its own hold', async () => {
    const { fileSystem, wal, query, heldAfter } = await setUp(LISTED)
    mount(fileSystem, 1001n)
    await query()
    await fileSystem.rename('/views', '/unmounted')
    mount(fileSystem, 1002n)
    await wal.append(5)
    await query()
    expect(heldAfter().sort()).toEqual([1, 2])
  })

  test.each([
    { first: undefined, expected: [2] },
    { first: 1001n, expected: [1, 2] },
  ])('removes a former hold again only if 0.5.0 has written it: $first', async ({ first, expected }) => {
    const { fileSystem, wal, query, marks, heldAfter } = await setUp(LISTED)
    mount(fileSystem, first)
    await query()
    const [former] = marks()
    mount(fileSystem, 1002n)
    await query()

    // The process of 0.5.0 saves as it stops. So does the original of a copied directory.
    fileSystem.place(`/log/consumers/${former}`, Buffer.alloc(0))
    await wal.append(5)
    await query()
    expect(heldAfter().sort()).toEqual(expected)
  })
})

describe('the folder of the holds', () => {
  test('is created by the writer', async () => {
    const { fileSystem } = await setUp()
    expect(await fileSystem.stat('/log/consumers')).toMatchObject({ kind: 'directory' })
  })

  test.runIf(process.geteuid)("is not created by a command that opens another user's log", async () => {
    const { fileSystem, wal } = await setUp()
    await wal.close()
    await fileSystem.removeDirectory('/log/consumers')
    using _ = actAs(fileSystem, { uid: 4002, owner: 4001 })
    await (await openLog(fileSystem, { encoding: json() })).close()
    expect(await fileSystem.stat('/log/consumers')).toBeUndefined()
  })

  test.runIf(process.geteuid).each([
    { uid: 4001, holds: 1, expected: [] },
    { uid: 4002, holds: 0, expected: ['view holds no entries'] },
  ])("is created by a view only as the log's owner, if a writer of 0.5.0 has not: $uid", async given => {
    const { fileSystem, wal, warnings, query } = await setUp()
    await wal.close()
    await fileSystem.removeDirectory('/log/consumers')
    using _ = actAs(fileSystem, { uid: given.uid, owner: 4001 })
    expect(await query()).toBe(100)
    expect(warnings()).toEqual(given.expected)
    expect((await inspectWal('/log', { fileSystem })).consumers).toHaveLength(given.holds)
    expect(fileSystem.listSync('/log').includes('consumers')).toBe(given.holds > 0)
  })
})
