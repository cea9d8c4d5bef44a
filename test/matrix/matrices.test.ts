import { beforeAll, expect, it } from 'vitest'
import { runNode } from '../helpers/process.js'
import { assertBuildIsFresh, projectRoot } from '../helpers/project.js'

const TIMEOUT_MS = 15 * 60_000

beforeAll(assertBuildIsFresh)

// `npm run soak` covers the remaining TypeScript versions.
it.each([['bundlers'], ['loaders'], ['streams'], ['runtimes'], ['types', '5.0', '5.4', '7.0']])(
  'the packed package passes the %s matrix',
  async (matrix, ...filters) => {
    const options = { cwd: projectRoot, timeoutMs: TIMEOUT_MS }
    const { ended, output } = await runNode([`test/matrix/${matrix}.mjs`, ...filters], options)
    expect(ended, output).toBe(0)
  },
  TIMEOUT_MS + 10_000,
)
