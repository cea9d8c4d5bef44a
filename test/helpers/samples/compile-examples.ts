import { expect } from 'vitest'
import { runNode } from '../process.js'
import { assertBuildIsFresh, fromRoot, projectRoot, tsc } from '../project.js'

/** Compiles the examples and returns the output directory. Each suite gets its own, because suites run in parallel. */
export async function compileExamples(suite: string): Promise<string> {
  assertBuildIsFresh()
  const directory = fromRoot('build/example-tests', suite)
  // `npm run types` checks the types.
  const compiler = tsc('-p', fromRoot('examples/tsconfig.json'), '--noCheck', '--outDir', directory)
  expect(await runNode(compiler, { cwd: projectRoot, timeoutMs: 100_000 })).toEqual({ ended: 0, output: '' })
  return directory
}
