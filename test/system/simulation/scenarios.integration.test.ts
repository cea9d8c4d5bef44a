// The simulator replaces the timers of its process for good, so it runs in child processes.
import { readdirSync } from 'node:fs'
import { expect, it } from 'vitest'
import { runNode } from '../../helpers/process.js'
import { fromRoot } from '../../helpers/project.js'

const SCENARIOS = 'test/system/simulation/scenarios'
const TIMEOUT_MS = 300_000
/** Together, the stored scenarios have exceeded that timeout on a loaded machine. */
const PARTS = [0, 1, 2]

it.each(PARTS)('raises no alarm for the stored scenarios, part %i', { timeout: TIMEOUT_MS + 10_000 }, async part => {
  const names = readdirSync(fromRoot(SCENARIOS)).filter((_, index) => index % PARTS.length === part)
  const args = ['--single-threaded-gc', 'scripts/simulate.mjs', ...names.map(name => `${SCENARIOS}/${name}`)]
  const { output, ended } = await runNode(args, { cwd: fromRoot(), timeoutMs: TIMEOUT_MS })
  expect(output).toMatch(new RegExp(`^${names.length} runs, 0 with alarms`))
  expect(ended).toBe(0)
})
