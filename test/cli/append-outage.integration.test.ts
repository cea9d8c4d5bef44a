import { expect, it } from 'vitest'
import { CAN_SHARE } from '../helpers/platform.js'
import { programDirectory, startProgram } from '../helpers/program.js'
import { fromRoot } from '../helpers/project.js'

/** Dies once the fourth entry is committed, before it can answer. */
const OWNER = `
  import { text } from 'walrus-wal'
  import { shareWal } from 'walrus-wal/shared'

  const { promise, resolve } = Promise.withResolvers()
  await shareWal('log', { encoding: text(), onOwner: resolve })
  const wal = await promise
  wal.on('commit', ({ lastIndex }) => lastIndex > 3 && process.kill(process.pid, 'SIGKILL'))
  process.stdin.resume()
  console.log('open')

  await wal.waitForCommit(3)
  console.log('stored')`

it.runIf(CAN_SHARE)('append reports its count and its line if the owner of a shared log dies', async () => {
  const cwd = programDirectory()
  const owner = startProgram(cwd, '--input-type=module', '-e', OWNER)
  await expect.poll(() => owner.stdout).toContain('open')

  const append = startProgram(cwd, fromRoot('dist/cli/walrus.cjs'), 'append', 'log')
  append.child.stdin.write('a\nb\nc\n')
  await expect.poll(() => owner.stdout).toContain('stored')
  append.child.stdin.end('d\n')

  expect(await append.ended).not.toBe(0)
  expect(append.stderr).toContain('3 entries stored')
  expect(append.stderr).toContain('line 4')
})
