import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { json } from '../../src/index.js'
import { openLog } from '../helpers/open-log.js'
import { assertBuildIsFresh, fromRoot } from '../helpers/project.js'
import { spawnSync } from '../helpers/sync-process.js'
import { tempDirectory } from '../helpers/temp-directory.js'

const library = JSON.stringify(new URL('../../dist/index.js', import.meta.url).href)
let directory: string
beforeEach(() => {
  directory = tempDirectory('timers')
})
afterEach(() => {
  vi.useRealTimers()
  rmSync(directory, { recursive: true })
})

/** Appends and streams one entry, and returns its timestamp. */
async function work(path: string): Promise<number> {
  const wal = await openLog(path, { encoding: json(), sync: { intervalMs: 20 } })
  await wal.append({ a: 1 })
  await wal.sync()
  const entries = []
  for await (const entry of wal.readable({ live: false })) entries.push(entry)
  await wal.close()
  return entries[0]!.timestamp
}

describe('with fake timers', () => {
  it('works under Vitest and uses the faked date', async () => {
    vi.useFakeTimers({ now: 1234 })
    expect(await work(join(directory, 'log'))).toBe(1234)
  })

  it('works under node:test and uses the faked date', () => {
    assertBuildIsFresh()
    const program = `
      import { mock } from 'node:test'
      import { openWal } from ${library}
      mock.timers.enable({ apis: ['setTimeout', 'setInterval', 'setImmediate', 'Date'], now: 1234 })
      const wal = await openWal(${JSON.stringify(join(directory, 'log'))})
      await wal.append('a')
      console.log((await wal.get(1)).timestamp)
      await wal.close()`
    const { stdout, stderr } = spawnSync(process.execPath, ['--input-type=module', '--eval', program], {
      cwd: fromRoot('.'),
      encoding: 'utf8',
      timeout: 30_000,
    })
    expect(stdout.trim(), stderr).toBe('1234')
  })
})
