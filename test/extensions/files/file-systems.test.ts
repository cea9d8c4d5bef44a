// File systems that lack something, and paths that the user may not read. The real system's answers are altered for this.
import fs from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { afterEach, describe, expect, it, vi } from 'vitest'
import { health } from '../../../src/index.js'
import { eventually, lines, reasons, setUp } from './rig.js'

afterEach(() => {
  vi.restoreAllMocks()
  syncBuiltinESMExports()
})

async function alterStats(alter: (stats: fs.BigIntStats) => Partial<fs.BigIntStats>): Promise<void> {
  const handle = await fs.promises.open(process.execPath)
  await handle.close()
  for (const owner of [fs.promises, Object.getPrototypeOf(handle)]) {
    const { stat } = owner
    vi.spyOn(owner, 'stat').mockImplementation(async function (this: unknown, ...args: unknown[]) {
      const stats = await stat.apply(this, args)
      return 'birthtimeNs' in stats ? Object.assign(stats, alter(stats)) : stats
    })
  }
  syncBuiltinESMExports()
}

/** Unlike chmod, this also stops root. Returns a function that allows the path again. */
function deny(call: 'open' | 'readdir', denied: string): () => void {
  const original = fs.promises[call] as (...args: unknown[]) => Promise<never>
  let isDenied = true
  vi.spyOn(fs.promises, call).mockImplementation((...args: unknown[]) => {
    const error = Object.assign(new Error('EACCES: permission denied'), { code: 'EACCES' })
    return isDenied && args[0] === denied ? Promise.reject(error) : original(...args)
  })
  syncBuiltinESMExports()
  return () => {
    isDenied = false
  }
}

describe.each<[string, (stats: fs.BigIntStats) => Partial<fs.BigIntStats>]>([
  ['birth times of 0', () => ({ birthtimeNs: 0n })],
  ['change times as birth times', ({ ctimeNs }) => ({ birthtimeNs: ctimeNs })],
  ['neither inode numbers nor birth times', () => ({ ino: 0n, birthtimeNs: 0n })],
])('with %s', (_, alter) => {
  it('follows growing files through rotations and a restart', async () => {
    const { wal, path, follow, run } = await setUp()
    await alterStats(alter)
    const stop = follow()
    for (let round = 1; round <= 4; round++) {
      for (const name of ['a', 'b']) fs.appendFileSync(path(`${name}.log`), lines(`${name}${round}`, 2))
      await eventually(() => expect(wal.committedIndex).toBe(4 * round))
      fs.renameSync(path('a.log'), path(`a.log.${round}`))
    }
    expect(await stop()).toMatchObject({ entries: 16, vanishedFiles: 0 })
    expect(await run()).toMatchObject({ entries: 0, unread: [] })
  })

  it('prefers a longer match to a reused inode number', async () => {
    const { path, run } = await setUp()
    await alterStats(alter)
    fs.writeFileSync(path('a.log.2'), 'header\n')
    await run()
    fs.writeFileSync(path('a.log.1'), 'header\na\n')
    await run()
    // A move to another disk can give a file the inode number of a deleted one.
    fs.appendFileSync(path('a.log.2'), 'a\n')
    fs.renameSync(path('a.log.2'), path('a.log.1'))
    expect(await run()).toMatchObject({ entries: 0, unread: [] })
  })

  it('stores or logs a small file that has the inode number and the bytes of a deleted one', async () => {
    const { path, run, warnings } = await setUp()
    await alterStats(stats => ({ ...(stats.isFile() && { ino: 7n }), ...alter(stats) }))
    fs.writeFileSync(path('first'), 'ok\n')
    await run()
    fs.rmSync(path('first'))
    fs.writeFileSync(path('second'), 'ok\n')
    expect((await run()).entries + warnings().length).toBe(1)
  })
})

describe('followFiles()', () => {
  it.each([
    ['fails', () => JSON.parse('?')],
    ['reports nothing', () => ({ on() {}, close() {} })],
  ])('polls if watching %s', async (_, watch) => {
    const { wal, path, follow } = await setUp()
    const spy = vi.spyOn(fs, 'watch').mockImplementation(watch)
    syncBuiltinESMExports()
    follow()
    for (let count = 1; count <= 3; count++) {
      fs.appendFileSync(path('a.log'), `${count}\n`)
      await eventually(() => expect(wal.committedIndex).toBe(count))
    }
    expect(spy).toHaveBeenCalled()
  })

  // Only inotify reports every write at once.
  it.runIf(process.platform === 'linux')('reads new files and new lines without polling', async () => {
    const { wal, path, follow } = await setUp()
    follow({ pollIntervalMs: 3_600_000 })
    for (const [i, name] of ['a', 'a', 'b', 'a'].entries()) {
      fs.appendFileSync(path(name), `${i}\n`)
      await eventually(() => expect(wal.committedIndex).toBe(i + 1))
    }
  })

  it("lets a file settle if the file server's clock is ahead", async () => {
    const { wal, path, follow } = await setUp()
    await alterStats(({ ctimeMs }) => ({ ctimeMs: ctimeMs + 86_400_000n }))
    fs.writeFileSync(path('a.log'), 'no newline')
    follow({ unterminated: 'keep' })
    await eventually(() => expect(wal.committedIndex).toBe(1))
  })

  it("does not take a busy file for settled if the file server's clock is behind", async () => {
    const { wal, path, follow, scanned, stored } = await setUp()
    await alterStats(({ ctimeMs }) => ({ ctimeMs: ctimeMs - 86_400_000n }))
    fs.writeFileSync(path('a.log'), 'a')
    follow({ unterminated: 'keep', settleMs: 600_000 })
    for (const part of ['b', 'c\n']) {
      await scanned()
      fs.appendFileSync(path('a.log'), part)
    }
    await wal.waitForCommit(1)
    expect(await stored()).toEqual(['abc'])
  })

  it('refuses a file that it may not open, even if the file never settles', async () => {
    const { wal, path, follow, run } = await setUp()
    const allow = deny('open', path('a.log'))
    fs.writeFileSync(path('a.log'), 'a\n')
    expect(reasons(await run({ settleMs: 600_000 }))).toEqual([['unreadable', true]])
    follow({ settleMs: 200 })
    await eventually(() => {
      fs.appendFileSync(path('a.log'), 'a\n')
      expect(health(wal).reasons).toEqual([expect.stringContaining('EACCES')])
    })
    allow()
    await eventually(() => expect([wal.committedIndex > 0, health(wal).ok]).toEqual([true, true]))
  })

  it('refuses a subfolder that it cannot list only if files were read from it, also in an earlier call', async () => {
    const { path, run, warnings } = await setUp()
    fs.mkdirSync(path('sub/deeper'), { recursive: true })
    fs.writeFileSync(path('sub/deeper/a.log'), 'a\n')
    const allow = deny('readdir', path('sub'))
    expect(reasons(await run())).toEqual([['unreadable', false]])
    expect(warnings()).toEqual(['a path cannot be listed'])
    allow()
    expect((await run()).entries).toBe(1)
    vi.restoreAllMocks()
    deny('readdir', path('sub'))
    expect(reasons(await run())).toEqual([['unreadable', true]])
  })
})
