import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { openBytes } from '../../helpers/open-log.js'
import { runNodeInTempDir } from '../../helpers/process.js'
import { assertBuildIsFresh, fromRoot } from '../../helpers/project.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

const flag = process.allowedNodeEnvironmentFlags.has('--permission') ? '--permission' : '--experimental-permission'
const reading = ['--allow-fs-read=*']
const everything = [...reading, '--allow-fs-write=*', '--allow-child-process']

let base: string
let directory: string
beforeAll(async () => {
  assertBuildIsFresh()
  base = tempDirectory('permission')
  directory = join(base, 'log')
  const wal = await openBytes(directory)
  await wal.append('kept')
  await wal.close()
})
afterAll(() => rmSync(base, { recursive: true }))

/** Runs the program under the permission model, with `module` and `directory` in scope. */
async function run(allowed: readonly string[], program: string): Promise<string> {
  const code = `const [, url, directory] = process.argv
    const module = { ...(await import(url)), ...(await import(new URL('admin.js', url))) }
    ${program}`
  const url = pathToFileURL(fromRoot('dist/index.js')).href
  const args = [flag, '--no-warnings', ...allowed, '--input-type=module', '--eval', code, url, directory]
  const { ended, output } = await runNodeInTempDir(args, 30_000)
  expect(ended, output).toBe(0)
  return output
}

const open = (options: string) =>
  `await module.openWal(directory, ${options}).catch(reason => console.log(reason.code, reason.message))`

describe(`a process under node ${flag}`, () => {
  it.each(['{}', `{ format: 'ndjson' }`])('rejects openWal() because fsync is unavailable: %s', async options => {
    const output = await run(everything, open(options))
    expect(output).toMatch(/^WAL_IO Node\.js --permission denied a call.* while opening .*sync/)
    expect(output).toContain(directory)
    expect(output).toContain('run the writer without --permission')
  })

  it('names the missing permission flag', async () => {
    const output = await run(reading, open('{}'))
    expect(output).toMatch(/^WAL_IO Node\.js --permission denied a call.*--allow-fs-write/)
  })

  it('can follow, inspect and verify a log', async () => {
    const program = `const wal = await module.followWal(directory)
      console.log(String((await wal.get(1)).data), (await module.inspectWal(directory)).lastIndex, (await module.verifyWal(directory)).ok)
      await wal.close()`
    expect(await run(reading, program)).toBe('kept 1 true\n')
  })
})
