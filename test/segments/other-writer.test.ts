import {
  appendFileSync,
  copyFileSync,
  cpSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  unlinkSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { trimWal } from '../../src/admin/trim.js'
import type { Wal, WalOptions } from '../../src/core/types.js'
import { nodeFileSystem } from '../../src/file-system/node.js'
import type { FileSystem } from '../../src/file-system/types.js'
import { repairWal } from '../../src/integrity/repair.js'
import { expectToolsAgree } from '../helpers/agreement.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { closeAfterEach, openLog } from '../helpers/open-log.js'
import { walError } from '../helpers/waiting.js'

let directory: string
beforeEach(() => {
  directory = mkdtempSync(join(tmpdir(), 'walrus-other-'))
})
afterEach(async () => {
  await expectToolsAgree(directory)
  rmSync(directory, { recursive: true, force: true })
})
const keep = closeAfterEach(() => undefined)

const openHere = async (options: WalOptions = {}) => keep(await openLog(directory, options))

/** The same files as another mount shows them: on another device, and with locks that see nothing of those taken here. */
const otherView: FileSystem = {
  ...nodeFileSystem,
  async identify(paths) {
    const seen = await nodeFileSystem.identify!(paths)
    return seen.map(identity => identity && { ...identity, device: identity.device + 1n })
  },
  async lock(path, owner, options) {
    writeFileSync(path, (await options?.mayTake?.({ text: readFileSync(path, 'utf8'), isNew: false })) ?? owner)
    return { release: async () => undefined }
  },
  async open(...given) {
    const file = await nodeFileSystem.open(...given)
    return Object.assign(file, { identify: undefined })
  },
}

/** Appends until the log fails, or is told to stop. */
function keepAppending(wal: Wal<string>): () => Promise<{ acknowledged: number; error: unknown }> {
  let stopped = false
  let acknowledged = wal.lastIndex
  const running = (async () => {
    while (!stopped) {
      acknowledged = await wal.append('on')
      await new Promise(resolve => setTimeout(resolve, 10))
    }
  })().then(
    () => ({ acknowledged, error: undefined as unknown }),
    error => ({ acknowledged, error }),
  )
  return () => {
    stopped = true
    return running
  }
}

describe('a writer that sees the same files through another mount', () => {
  it.each(['always', 'never'] as const)('is refused while the first one writes, sync %s', async sync => {
    const first = await openHere({ sync })
    await first.append('one')
    const stop = keepAppending(first)
    const error = await walError(openHere({ fileSystem: otherView }), 'WAL_LOCKED')
    expect(error.message).toContain(`process ${process.pid}`)
    expect((await stop()).error).toBeUndefined()
    await first.append('and nothing happened to it')
    await first.sync()
  })

  it('is the only one where both take the lock at the same moment', async () => {
    const another = JSON.stringify({ pid: 12345, host: 'elsewhere', startedAt: 1, nonce: 'another' })
    const lock: FileSystem['lock'] = async (path, ...given) => {
      const held = await nodeFileSystem.lock(path, ...given)
      writeFileSync(path, another)
      return held
    }
    const error = await walError(openHere({ fileSystem: { ...nodeFileSystem, lock } }), 'WAL_LOCKED')
    expect(error.message).toContain('process 12345 on elsewhere')
    expect(readFileSync(join(directory, 'lock'), 'utf8')).toBe(another)
  })

  it('is let in beside one that rests, which acknowledges nothing more', async () => {
    const first = await openHere()
    await first.append('one')
    // It rests once it has told other processes of its last commit and has looked after it for the last time.
    await new Promise(resolve => setTimeout(resolve, 1000))
    const second = await openHere({ fileSystem: otherView })
    expect(second.lastIndex).toBe(1)
    const error = await walError(first.append('two'), 'WAL_FAILED')
    expect(error.message).toMatch(/lock was taken by another writer, and process \d+/)
    expect(await second.append('two')).toBe(2)
    await first.close()
    // The text of the one that has the log now is left alone.
    expect(readFileSync(join(directory, 'lock'), 'utf8')).toContain('"pid"')
  })
})

const lockPath = () => join(directory, 'lock')

/** As tools do that never write in place: a copy takes the name, and whoever locks it excludes nobody who has the file of before. */
function replace(path: string): void {
  copyFileSync(path, `${path}.copy`)
  renameSync(`${path}.copy`, path)
}

describe('a lock whose file was removed, or replaced by a copy', () => {
  it.each([
    ['removed', () => unlinkSync(lockPath())],
    ['replaced', () => replace(lockPath())],
  ])('lets nobody in while its writer writes: %s', async (_what, happens) => {
    const first = await openHere()
    await first.append('one')
    const stop = keepAppending(first)
    happens()
    const second = await openHere().catch(error => error.code as string)
    const { acknowledged, error } = await stop()
    // Either way everything that was acknowledged is there.
    if (typeof second === 'string') expect(second).toBe('WAL_LOCKED')
    else expect(error).toMatchObject({ code: 'WAL_FAILED' })
    await first.close().catch(() => undefined)
    const after = typeof second === 'string' ? await openHere() : second
    expect(after.lastIndex).toBeGreaterThanOrEqual(acknowledged)
  })

  it.each([
    ['trimWal', () => trimWal(directory, { before: 2 })],
    ['repairWal', () => repairWal(directory, { strategy: 'salvage', dryRun: false, output: `${directory}.repaired` })],
  ])('lets no tool in either, nor anybody behind it: %s', async (_name, tool) => {
    const first = await openHere()
    await first.append('one')
    const stop = keepAppending(first)
    unlinkSync(lockPath())
    await walError(tool(), 'WAL_LOCKED')
    // The next one is as careful.
    expect(readFileSync(lockPath(), 'utf8')).not.toBe('')
    await stop()
  })

  it('ends an opening that is under way, which names nothing any more', async () => {
    const running = await openHere()
    await running.append('one')
    const copy = mkdtempSync(join(tmpdir(), 'walrus-copy-'))
    cpSync(directory, copy, { recursive: true, filter: path => !path.endsWith('lock') })
    const segments = () => readdirSync(copy).filter(name => name.endsWith('.wal'))
    const before = segments()
    const fs: FileSystem = {
      ...nodeFileSystem,
      async open(path, mode, options) {
        if (path.endsWith('next.tmp')) replace(`${copy}/lock`)
        return nodeFileSystem.open(path, mode, options)
      },
    }
    const error = await walError(openLog(copy, { fileSystem: fs }), 'WAL_FAILED')
    expect(error.message).toContain('lock was replaced')
    expect(segments()).toEqual(before)
    rmSync(copy, { recursive: true })
  })

  it('is no matter where the whole log was copied: nobody waits to see whether its writer is at work', async () => {
    const living = await openHere()
    await living.append('one')
    const copy = mkdtempSync(join(tmpdir(), 'walrus-copy-'))
    cpSync(directory, copy, { recursive: true })
    // A clock that stands still: whoever waits would wait for ever.
    const opened = await openLog(copy, { clock: new ManualClock() })
    expect(opened.lastIndex).toBe(1)
    await opened.close()
    rmSync(copy, { recursive: true })
  }, 10_000)

  it('is no matter once its writer has ended in order', async () => {
    const first = await openHere()
    await first.append('one')
    await first.close()
    unlinkSync(join(directory, 'lock'))
    const started = performance.now()
    await openHere()
    expect(performance.now() - started).toBeLessThan(1000)
  })
})

describe('a text that a writer left which did not end in order', () => {
  it.each([
    ['of another machine', { boot: 'another', host: 'elsewhere', device: '1' }],
    ['that nobody finished', undefined],
  ])('%s makes the opening look for a moment, and no longer', async (_whose, change) => {
    const first = await openHere()
    await first.append('one')
    const owner = JSON.parse(readFileSync(join(directory, 'lock'), 'utf8'))
    await first.close()
    writeFileSync(join(directory, 'lock'), change === undefined ? '{"pid":' : JSON.stringify({ ...owner, ...change }))
    const started = performance.now()
    const wal = await openHere()
    expect(performance.now() - started).toBeGreaterThan(1000)
    expect(await wal.append('two')).toBe(2)
  })

  it('lets the log open although somebody else keeps writing to a file of his own there', async () => {
    const first = await openHere()
    const owner = JSON.parse(readFileSync(join(directory, 'lock'), 'utf8'))
    await first.close()
    writeFileSync(join(directory, 'lock'), JSON.stringify({ ...owner, boot: 'before' }))
    const service = setInterval(() => appendFileSync(join(directory, 'service.log'), 'a line\n'), 20)
    const wal = await openHere().finally(() => clearInterval(service))
    expect(await wal.append('one')).toBe(1)
  })

  it('of a writer killed here is no reason to wait', async () => {
    const first = await openHere()
    await first.append('one')
    const killed = readFileSync(join(directory, 'lock'), 'utf8')
    await first.close()
    writeFileSync(join(directory, 'lock'), killed)
    const started = performance.now()
    await openHere()
    expect(performance.now() - started).toBeLessThan(1000)
  })
})
