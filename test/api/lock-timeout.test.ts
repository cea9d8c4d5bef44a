import { readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { followWal, openWal, text } from '../../src/index.js'
import { closeAfterEach, openLog } from '../helpers/open-log.js'
import { IS_LINUX, IS_WINDOWS } from '../helpers/platform.js'
import { runNodeInTempDir } from '../helpers/process.js'
import { assertBuildIsFresh, fromRoot } from '../helpers/project.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { rejection, walError } from '../helpers/waiting.js'

let base: string
let directory: string
beforeEach(() => {
  base = tempDirectory('waiting')
  directory = join(base, 'log')
})
afterEach(() => rmSync(base, { recursive: true, force: true }))
const keep = closeAfterEach()

const encoding = text()
const pause = (ms: number) => new Promise(resolve => setTimeout(resolve, ms))

const openHere = async (options: object = {}) => keep(await openLog(directory, options))

describe('openWal with lockTimeoutMs', () => {
  it('opens the log once the previous writer closes it', async () => {
    const before = await openHere()
    await before.append('one')
    const waiting = openHere({ lockTimeoutMs: 10_000 })
    await pause(300)
    await before.append('two')
    await before.close()
    expect((await waiting).lastIndex).toBe(2)
  })

  it('rejects with WAL_LOCKED after the timeout', async () => {
    await openHere()
    const started = performance.now()
    const error = await walError(openHere({ lockTimeoutMs: 400 }), 'WAL_LOCKED')
    expect(performance.now() - started).toBeGreaterThanOrEqual(390)
    expect(error.message).toContain(`followWal('${directory}')`)
    expect(error.message).toContain('lockTimeoutMs')
  })

  it('waits indefinitely with Infinity', async () => {
    const before = await openHere()
    const waiting = openHere({ lockTimeoutMs: Infinity })
    await pause(150)
    await before.close()
    expect((await waiting).status).toBe('open')
  })

  it('rejects with the abort reason and does not keep the lock', async () => {
    const reason = new Error('enough')
    expect(await rejection(openHere({ signal: AbortSignal.abort(reason) }))).toBe(reason)
    const writer = await openHere()
    const controller = new AbortController()
    const waiting = rejection(openHere({ lockTimeoutMs: 60_000, signal: controller.signal }))
    await pause(150)
    controller.abort(reason)
    expect(await waiting).toBe(reason)
    await writer.close()
    await openHere()
  })

  it('retries a custom lock only on WAL_LOCKED', async () => {
    const { WalError } = await import('../../src/index.js')
    let attempts = 0
    const lock = {
      async acquire() {
        if (++attempts < 3) throw new WalError('WAL_LOCKED', 'held by another writer')
        return { release: async () => undefined }
      },
    }
    await openHere({ lock, lockTimeoutMs: 5000 })
    expect(attempts).toBe(3)
    const broken = { acquire: () => Promise.reject(new Error('no network')) }
    const other = openWal(join(base, 'other'), { lock: broken, lockTimeoutMs: 5000 })
    expect(await rejection(other)).toMatchObject({ message: 'no network' })
  })

  it.each([
    [{ lockTimeoutMs: -1 }, 'WAL_INVALID_OPTION'],
    [{ lockTimeoutMs: 1.5 }, 'WAL_INVALID_OPTION'],
  ])('rejects %o', async (options, code) => {
    expect(await rejection(openHere(options))).toMatchObject({ code })
    expect(await rejection(openHere({ signal: {} }))).toBeInstanceOf(TypeError)
  })
})

describe('followWal with waitForLog', () => {
  it('waits for the directory, and for the log in it', async () => {
    const waiting = followWal(directory, { encoding, waitForLog: true })
    await pause(100)
    const writer = await openHere()
    await writer.append('one')
    const follower = await waiting
    keep(follower)
    await expect.poll(() => follower.lastIndex).toBe(1)
  })

  it('rejects with the abort reason', async () => {
    const reason = new Error('enough')
    const controller = new AbortController()
    const waiting = rejection(followWal(directory, { encoding, waitForLog: true, signal: controller.signal }))
    await pause(60)
    controller.abort(reason)
    expect(await waiting).toBe(reason)
    expect(await rejection(followWal(directory, { signal: AbortSignal.abort(reason) }))).toBe(reason)
  })

  it('does not wait by default, or on a permanent error', async () => {
    await walError(followWal(directory, { encoding }), 'WAL_NOT_FOUND')
    const writer = await openHere()
    await writer.append('one')
    const other = { name: 'other', encode: (data: string) => Buffer.from(data), decode: String }
    await walError(followWal(directory, { encoding: other, waitForLog: true }), 'WAL_MISMATCH')
  })
})

describe('the message of WAL_LOCKED', () => {
  it('reports that the current process holds the lock', async () => {
    await openHere()
    const { message } = await walError(openWal(directory, { encoding }), 'WAL_LOCKED')
    expect(message).toContain(`${directory} is open in this process already (process ${process.pid})`)
    expect(message).toContain('worker')
  })

  it('names the process that holds the lock', async () => {
    assertBuildIsFresh()
    await openHere()
    const program = `const { openWal } = await import(process.argv[1])
      await openWal(process.argv[2]).catch(reason => console.log(reason.message))`
    const args = ['--input-type=module', '--eval', program, pathToFileURL(fromRoot('dist/index.js')).href, directory]
    const { ended, output } = await runNodeInTempDir(args, 30_000)
    expect(ended).toBe(0)
    expect(output).toContain(`is open for writing in process ${process.pid} on `)
  })

  // On Windows, a held lock file can be neither read nor overwritten.
  it.skipIf(IS_WINDOWS)('distinguishes the same pid on another host or in an earlier process', async () => {
    const wal = await openWal(directory, { encoding })
    const owner = JSON.parse(readFileSync(join(directory, 'lock'), 'utf8'))
    // Only Linux gives the start time that tells two processes with the same pid apart.
    const others = IS_LINUX ? [{ host: 'elsewhere' }, { process: '1' }] : [{ host: 'elsewhere' }]
    for (const other of others) {
      writeFileSync(join(directory, 'lock'), JSON.stringify({ ...owner, ...other }))
      const { message } = await walError(openWal(directory, { encoding }), 'WAL_LOCKED')
      expect(message).toContain(`is open for writing in process ${process.pid} on ${other.host ?? owner.host}`)
    }
    // The writer detects that its lock file was overwritten.
    await walError(wal.close(), 'WAL_FAILED')
  })
})
