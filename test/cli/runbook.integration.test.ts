import { mkdirSync, readFileSync, symlinkSync } from 'node:fs'
import { expect, it } from 'vitest'
import { useWorkingDirectory } from '../helpers/cli/in-process.js'
import { installCommand } from '../helpers/cli/shell.js'
import { requireRoot } from '../helpers/machine.js'
import { assertBuildIsFresh, fromRoot } from '../helpers/project.js'
import { spawnSync } from '../helpers/sync-process.js'

useWorkingDirectory()

const SEPARATOR = 'END-OF-DRILL'

/** Matches the lines in order, with any other lines between them. `...` matches within a line. */
function pattern(expected: string): RegExp {
  const escaped = expected.trimEnd().replace(/[.*+?^${}()|[\]\\]/g, '\\$&')
  return new RegExp(escaped.replaceAll('\\.\\.\\.', '.*').replaceAll('\n', '[^]*'))
}

it('runs the runbook drills as printed against a running service', { timeout: 200_000 }, () => {
  requireRoot('mount', 'unshare')
  assertBuildIsFresh()
  mkdirSync('node_modules')
  symlinkSync(fromRoot('.'), 'node_modules/walrus-wal')
  const page = readFileSync(fromRoot('examples/runbook-drills.md'), 'utf8')
  const drills = [...page.matchAll(/^```sh\n(.*?)^```\n```text\n(.*?)^```$/gms)]
  expect(drills).toHaveLength(page.match(/^```sh/gm)!.length)
  const commands = drills.map(([, script]) => script).join(`echo ${SEPARATOR}\n`)
  const script = `exec 2>&1; ${commands}`
  // The namespaces remove the mount and the service even if a drill fails.
  const isolation = ['--mount', '--pid', '--mount-proc', '--kill-child']
  const { status, stdout } = spawnSync('unshare', [...isolation, 'sh', '-euc', script], {
    env: installCommand(process.cwd()),
    encoding: 'utf8',
    timeout: 180_000,
    killSignal: 'SIGKILL',
  })
  expect(status, stdout).toBe(0)
  const outputs = stdout.split(SEPARATOR)
  for (const [i, [, , expected]] of drills.entries()) expect.soft(outputs[i]).toMatch(pattern(expected!))
})
