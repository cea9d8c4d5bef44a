import { beforeAll, describe, expect, it } from 'vitest'
import { runNode } from '../helpers/process.js'
import { fromRoot, projectRoot, tsc } from '../helpers/project.js'

const MINUTE_MS = 60_000

/** Runs the explorer; prints what it counted, or all it found. */
async function explore(...args: string[]): Promise<string> {
  return run('main.js', ...args)
}

async function run(script: string, ...args: string[]): Promise<string> {
  const program = fromRoot('build/crash/test/crash', script)
  const options = { cwd: projectRoot, timeoutMs: 44 * MINUTE_MS }
  // Each worker has a core to itself: collecting with helpers beside it costs more than it saves.
  const { ended, output } = await runNode(['--single-threaded-gc', program, ...args], options)
  expect(ended, output).toBe(0)
  console.log(output.trim())
  return output
}

function counted(what: string, output: string): number {
  return Number(new RegExp(`${what}: (\\d+)`).exec(output)?.[1])
}

describe('the promises of docs/reference/durability.md', () => {
  // Worker threads want plain JavaScript, and the states are too many for a transforming test runner.
  beforeAll(async () => {
    const compiler = tsc('-p', fromRoot('test/crash/tsconfig.json'))
    expect(await runNode(compiler, { cwd: projectRoot, timeoutMs: MINUTE_MS })).toEqual({ ended: 0, output: '' })
  }, MINUTE_MS)

  it(
    'are kept whenever the power goes or the process dies',
    async () => {
      const states = process.env['CRASH_STATES'] ?? (process.env['CI'] === undefined ? '10000' : '200000')
      const output = await explore('--only', 'crash', '--states', states)
      expect(counted('crash states explored', output)).toBeGreaterThanOrEqual(Number(states))
    },
    45 * MINUTE_MS,
  )

  it(
    'are kept whichever call fails, is closed or aborted at',
    async () => {
      expect(counted('fault points tried', await explore('--only', 'fault'))).toBeGreaterThan(500)
    },
    45 * MINUTE_MS,
  )

  it(
    'are kept when bits flip: the same data or a typed error',
    async () => {
      expect(counted('corruptions tried', await explore('--only', 'corruption'))).toBeGreaterThan(1000)
    },
    45 * MINUTE_MS,
  )

  it(
    'are kept when files are damaged by structure: no invented entry, no hang, no untyped error, and opening and verifying agree',
    async () => {
      const count = process.env['CI'] === undefined ? '300' : '2000'
      const output = await run('structure/main.js', '--count', count)
      expect(counted('corrupt directories tried', output)).toBeGreaterThanOrEqual(Number(count))
    },
    45 * MINUTE_MS,
  )

  it(
    'would not seem kept if they were not: every duty that is dropped is noticed',
    async () => {
      expect(await run('control.js')).toMatch(/negative controls caught: (\d+) of \1$/m)
    },
    45 * MINUTE_MS,
  )
})
