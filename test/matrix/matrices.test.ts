import { beforeAll, expect, it } from 'vitest'
import { runNode } from '../helpers/process.js'
import { assertBuildIsFresh, projectRoot } from '../helpers/project.js'
import { IS_SOAK } from '../helpers/tier.js'

const TIMEOUT_MS = (IS_SOAK ? 60 : 15) * 60_000

beforeAll(assertBuildIsFresh)

// The soak tier adds the versions between the oldest and the newest.
it.each([
  ['bundlers'],
  ['loaders'],
  ['streams'],
  ['runtimes', 'node20', 'nodelatest', 'bun', 'deno'],
  ['types', '5.0', '7.0'],
])(
  'the packed package passes the %s matrix',
  async (matrix, ...versions) => {
    const options = { cwd: projectRoot, timeoutMs: TIMEOUT_MS }
    const { ended, output } = await runNode([`test/matrix/${matrix}.mjs`, ...(IS_SOAK ? [] : versions)], options)
    expect(ended, output).toBe(0)
    console.log(output.trim())
  },
  TIMEOUT_MS + 10_000,
)
