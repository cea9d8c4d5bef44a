import { beforeAll, expect, it } from 'vitest'
import { requireRoot } from '../../helpers/machine.js'
import { runNode } from '../../helpers/process.js'
import { fromRoot, projectRoot, tsc } from '../../helpers/project.js'
import { IS_SOAK } from '../../helpers/tier.js'

const options = { cwd: projectRoot, timeoutMs: 15 * 60_000 }

beforeAll(async () => {
  requireRoot('nats-server', 'prlimit')
  expect(await runNode(tsc('-p', fromRoot('test/system/fuzz/tsconfig.json')), options)).toEqual({
    ended: 0,
    output: '',
  })
})

it.each([
  ['memory,file,archive,jetstream', IS_SOAK ? 20 : 4, []],
  ['kill', IS_SOAK ? 20 : 3, ['--mounts', '--full']],
])('random programs match the model on %s', { timeout: options.timeoutMs }, async (backends, logs, flags) => {
  const args = ['--backends', backends, '--logs', `${logs}`, '--seed', '100', ...flags]
  const { ended, output } = await runNode([fromRoot('build/fuzz/test/system/fuzz/main.js'), ...args], options)
  expect(ended, output).toBe(0)
  expect(output).toContain(`fuzzed logs: ${logs} `)
  console.log(output.trim())
})
