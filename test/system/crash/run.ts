import { expect } from 'vitest'
import { runNode } from '../../helpers/process.js'
import { fromRoot, projectRoot, tsc } from '../../helpers/project.js'

export const TIMEOUT_MS = 30 * 60_000
const options = { cwd: projectRoot, timeoutMs: TIMEOUT_MS }

/** Compiles the simulation, because its worker threads need plain JavaScript. */
export async function compileSimulation(): Promise<void> {
  const compiler = tsc('-p', fromRoot('test/system/crash/tsconfig.json'))
  expect(await runNode(compiler, options)).toEqual({ ended: 0, output: '' })
}

/** Runs a compiled script, asserts that it succeeds, and returns the number that it printed after `label`. */
export async function runSimulation(label: string, script: string, ...args: string[]): Promise<number> {
  const program = fromRoot('build/crash/test/system/crash', script)
  // The workers already use every core, so parallel GC would only add overhead.
  const { ended, output } = await runNode(['--single-threaded-gc', program, ...args], options)
  expect(ended, output).toBe(0)
  console.log(output.trim())
  return Number(new RegExp(`${label}: (\\d+)`).exec(output)?.[1])
}
