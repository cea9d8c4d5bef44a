import { spawn } from 'node:child_process'
import { chmodSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { afterEach, beforeAll, beforeEach, describe, expect, it } from 'vitest'
import { requireRoot } from '../helpers/machine.js'
import { openLog } from '../helpers/open-log.js'
import { assertBuildIsFresh } from '../helpers/project.js'
import { tempDirectory } from '../helpers/temp-directory.js'

requireRoot()

const library = new URL('../../dist/index.js', import.meta.url).href

let base: string
beforeEach(() => {
  base = tempDirectory('mode')
})
afterEach(() => {
  rmSync(base, { recursive: true, force: true })
})

/**
 * Follows the log as another user. The library is loaded before dropping privileges, since that user may not read it.
 */
const follower = (directory: string, gid: number) => `
  const { followWal, text } = await import(${JSON.stringify(library)})
  const { inspectWal } = await import(${JSON.stringify(new URL('admin.js', library))})
  await inspectWal(${JSON.stringify(directory)})
  process.setgroups([])
  process.setgid(${gid})
  process.setuid(65534)
  try {
    const wal = await followWal(${JSON.stringify(directory)}, { encoding: text() })
    console.log('following')
    await wal.waitForCommit(12)
    console.log((await wal.get(12)).data)
    process.exit()
  } catch (error) {
    console.log(error.code)
    process.exit()
  }`

describe('a log with fileMode 0640', () => {
  beforeAll(assertBuildIsFresh)

  function followAs(gid: number): AsyncIterator<string> {
    const args = ['--input-type=module', '-e', follower(join(base, 'log'), gid)]
    const child = spawn(process.execPath, args, { stdio: ['ignore', 'pipe', 'inherit'] })
    return createInterface(child.stdout)[Symbol.asyncIterator]()
  }

  it('can be followed across rotations by group members only', async () => {
    chmodSync(base, 0o755)
    const wal = await openLog(join(base, 'log'), { rotation: { maxEntries: 2 }, fileMode: 0o640 })
    for (let n = 1; n <= 8; n++) await wal.append(`entry ${n}`)
    const lines = followAs(0)
    expect((await lines.next()).value).toBe('following')
    for (let n = 9; n <= 12; n++) await wal.append(`entry ${n}`)
    expect((await lines.next()).value).toBe('entry 12')
    expect((await followAs(65534).next()).value).toBe('WAL_IO')
    await wal.close()
  })
})
