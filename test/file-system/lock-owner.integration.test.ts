import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeAll, beforeEach, describe, expect, it } from 'vitest'
import { hostName } from '../../src/file-system/node/this-machine.js'
import { requireRoot } from '../helpers/machine.js'
import { openBytes } from '../helpers/open-log.js'
import { assertBuildIsFresh } from '../helpers/project.js'
import { execFileSync } from '../helpers/sync-process.js'
import { tempDirectory } from '../helpers/temp-directory.js'

requireRoot('prlimit', 'unshare')

let directory: string
beforeEach(() => {
  directory = tempDirectory('owner')
})
afterEach(() => rmSync(directory, { recursive: true }))

describe('running out of descriptors while locking', () => {
  beforeAll(assertBuildIsFresh)

  it('reports EMFILE instead of a broken flock command, and loads koffi for the next attempt', () => {
    const library = new URL('../../dist/index.js', import.meta.url).href
    const program = `
      const { closeSync, openSync } = await import('node:fs')
      const { openWal } = await import(${JSON.stringify(library)})
      const open = []
      try { for (;;) open.push(openSync('/dev/null')) } catch {}
      closeSync(open.pop())
      await openWal(${JSON.stringify(join(directory, 'log'))}).catch(error => {
        for (const fd of open) closeSync(fd)
        console.log(error.code, error.cause?.code, error.message)
      })
      process.env.PATH = '/nonexistent'
      await (await openWal(${JSON.stringify(join(directory, 'log'))})).close()`
    const command = ['--nofile=64', process.execPath, '--input-type=module', '-e', program]
    const stdout = execFileSync('prlimit', command, { encoding: 'utf8' })
    expect(stdout).toMatch(/^WAL_IO EMFILE .*ulimit -n/)
    expect(stdout).not.toMatch(/cannot be run/)
  })
})

/** Like the containers of a pod, which share files and a host name but not PIDs. */
describe('a writer in another PID namespace', () => {
  beforeAll(assertBuildIsFresh)

  it('is reported by inspectWal()', async () => {
    const library = new URL('../../dist/admin.js', import.meta.url).href
    const wal = await openBytes(join(directory, 'log'))
    await wal.append('one')
    const program = `
      const { inspectWal } = await import(${JSON.stringify(library)})
      console.log(JSON.stringify((await inspectWal(${JSON.stringify(join(directory, 'log'))})).lockedBy))`
    const command = ['--fork', '--pid', '--mount-proc', process.execPath, '--input-type=module', '-e', program]
    const stdout = execFileSync('unshare', command, { encoding: 'utf8' })
    await wal.close()
    expect(JSON.parse(stdout)).toEqual({ pid: process.pid, host: hostName() })
  })
})
