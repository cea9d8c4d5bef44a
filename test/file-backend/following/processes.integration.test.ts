import { type ChildProcess, spawn } from 'node:child_process'
import { chmod, mkdir, readdir, rm, stat } from 'node:fs/promises'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { afterEach, beforeAll, beforeEach, describe, expect, it } from 'vitest'
import { followWal, text } from '../../../src/index.js'
import { requireRoot } from '../../helpers/machine.js'
import { openLog } from '../../helpers/open-log.js'
import { runNode } from '../../helpers/process.js'
import { assertBuildIsFresh, fromRoot } from '../../helpers/project.js'
import { execFileSync } from '../../helpers/sync-process.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { until } from '../../helpers/waiting.js'

const writerFile = fromRoot('test/file-backend/following/writer.mjs')
const readerFile = fromRoot('test/file-backend/following/reader.mjs')
const wait = (ms: number) => new Promise(resolve => setTimeout(resolve, ms))

let root = ''
let log = ''
const children: ChildProcess[] = []
beforeAll(assertBuildIsFresh)
beforeEach(async () => {
  root = tempDirectory('follow')
  log = join(root, 'log')
})
afterEach(async () => {
  for (const child of children.splice(0)) child.kill('SIGKILL')
  await rm(root, { recursive: true, force: true })
})

/** Starts the writer; `onLine` receives each line of its output. */
function startWriter(onLine: (line: string) => void = () => undefined) {
  const child = spawn(process.execPath, [writerFile, log], { stdio: ['ignore', 'pipe', 'inherit'] })
  children.push(child)
  createInterface({ input: child.stdout }).on('line', onLine)
  const ended = new Promise<void>(resolve => {
    child.once('close', () => resolve())
  })
  return { child, ended }
}

async function follow() {
  for (;;) {
    try {
      return await followWal(log, { encoding: text() })
    } catch (error) {
      if ((error as { code?: string }).code !== 'WAL_NOT_FOUND') throw error
      await wait(10)
    }
  }
}

describe('a follower in another process', () => {
  it('receives each entry once across kills and restarts of the writer', async () => {
    const acknowledged: number[] = []
    const follower = await (async () => {
      const first = startWriter(line => acknowledged.push(Number(line)))
      const opened = await follow()
      await until(() => acknowledged.length > 200)
      first.child.kill('SIGKILL')
      await first.ended
      return opened
    })()
    let next = 1
    const reading = (async () => {
      for await (const { index, data } of follower.tail()) {
        expect(index).toBe(next++)
        expect(data).toBe(`entry ${index}`)
      }
    })()
    for (let restart = 0; restart < 3; restart++) {
      const goal = acknowledged.length + 200
      const { child, ended } = startWriter(line => acknowledged.push(Number(line)))
      await until(() => acknowledged.length > goal)
      child.kill('SIGKILL')
      await ended
    }
    // Recovery publishes any entries that the last watermark missed.
    const last = await openLog(log)
    expect(last.lastIndex).toBeGreaterThanOrEqual(acknowledged.at(-1) as number)
    await until(() => next === last.lastIndex + 1)
    await last.close()
    await follower.close()
    await reading
  })

  it('keeps the process alive only while waiting for an entry', async () => {
    const wal = await openLog(log)
    for (let i = 1; i <= 10; i++) await wal.append(`entry ${i}`)
    const reading = runNode([readerFile, log, '12'], { cwd: root, timeoutMs: 60_000 })
    await wait(1500)
    await wal.append('entry 11')
    await wal.append('entry 12')
    expect(await reading).toEqual({ ended: 0, output: 'read 12\n' })
    await wal.close()
  })
})

describe('a follower of a read-only directory', () => {
  async function fill() {
    const wal = await openLog(log, { rotation: { maxEntries: 4 } })
    for (let i = 1; i <= 10; i++) await wal.append(`entry ${i}`)
    await wal.close()
  }

  it('changes no files', async () => {
    await fill()
    await chmod(log, 0o500)
    const listFiles = async () => {
      const names = (await readdir(log)).sort()
      return Promise.all(
        names.map(async name => [name, (await stat(join(log, name))).mtimeMs, (await stat(join(log, name))).size]),
      )
    }
    const before = await listFiles()
    expect(await runNode([readerFile, log, '10'], { cwd: root, timeoutMs: 60_000 })).toEqual({
      ended: 0,
      output: 'read 10\n',
    })
    expect(await listFiles()).toEqual(before)
    await chmod(log, 0o700)
  })

  it('reads from a read-only mount', async () => {
    requireRoot('mount', 'umount')
    await fill()
    const mounted = join(root, 'read-only')
    await mkdir(mounted)
    execFileSync('mount', ['--bind', log, mounted])
    try {
      execFileSync('mount', ['-o', 'remount,bind,ro', mounted])
      await expect(openLog(mounted)).rejects.toMatchObject({ code: 'WAL_IO' })
      expect(await runNode([readerFile, mounted, '10'], { cwd: root, timeoutMs: 60_000 })).toEqual({
        ended: 0,
        output: 'read 10\n',
      })
    } finally {
      execFileSync('umount', [mounted])
    }
  })
})
