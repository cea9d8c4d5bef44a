import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { openBytes } from '../helpers/open-log.js'
import { runNodeInTempDir } from '../helpers/process.js'
import { assertBuildIsFresh, fromRoot } from '../helpers/project.js'

const flag = process.allowedNodeEnvironmentFlags.has('--permission') ? '--permission' : '--experimental-permission'
const reading = ['--allow-fs-read=*']
const everything = [...reading, '--allow-fs-write=*', '--allow-child-process', '--allow-worker']

let base: string
let directory: string
beforeAll(async () => {
  assertBuildIsFresh()
  base = mkdtempSync(join(tmpdir(), 'walrus-permission-'))
  directory = join(base, 'log')
  const wal = await openBytes(directory)
  await wal.append('kept')
  await wal.close()
})
afterAll(() => rmSync(base, { recursive: true }))

/** Runs the program with Node.js's permissions; `module` is the package, `directory` the log. */
async function run(allowed: readonly string[], program: string): Promise<string> {
  const code = `const [, url, directory] = process.argv
    const module = await import(url)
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
  it.each(['{}', `{ io: 'buffered' }`])('is told that it cannot write a log, and what it can do: %s', async options => {
    const output = await run(everything, open(options))
    expect(output).toMatch(/^WAL_IO Node\.js runs with --permission .* while opening .*sync/)
    expect(output).toContain(directory)
    expect(output).toContain('in a process without the flag. followWal, inspectWal and verifyWal work there.')
  })

  it('is told what to allow where that would help', async () => {
    const output = await run(reading, open('{}'))
    expect(output).toMatch(/^WAL_IO Node\.js runs with --permission .*--allow-fs-write/)
  })

  it('reads, looks into and checks a log', async () => {
    const program = `const wal = await module.followWal(directory)
      console.log(String((await wal.get(1)).data), (await module.inspectWal(directory)).lastIndex, (await module.verifyWal(directory)).ok)
      await wal.close()`
    expect(await run(reading, program)).toBe('kept 1 true\n')
  })
})
