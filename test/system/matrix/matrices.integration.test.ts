import { beforeAll, expect, it } from 'vitest'
import { runNode } from '../../helpers/process.js'
import { assertBuildIsFresh, projectRoot } from '../../helpers/project.js'

const TIMEOUT_MS = 15 * 60_000

beforeAll(assertBuildIsFresh)

// The words after a matrix select its cases. The soak step `matrix` runs every case of every matrix.
it.each([
  ['bundlers', 'esbuild', 'webpack', 'bundle size'],
  ['runtimes', 'bun'],
  ['loaders', 'jest'],
])(
  'the packed package passes the %s matrix',
  async (matrix, ...cases) => {
    const options = { cwd: projectRoot, timeoutMs: TIMEOUT_MS }
    const { ended, output } = await runNode([`test/system/matrix/${matrix}.mjs`, ...cases], options)
    expect(ended, output).toBe(0)
    console.log(output.trim())
  },
  TIMEOUT_MS + 10_000,
)
