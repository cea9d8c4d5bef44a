// Kills the example of docs/guides/stream-processing.md, and compares its results with a model.
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { json, openWal } from 'walrus-wal'
import type { Flight, Weather } from '../../examples/stream-processing/flight-pipelines.js'
import { HAS_MODULE_HOOKS } from '../helpers/platform.js'
import { runNode } from '../helpers/process.js'
import { compileExamples } from './compile.js'
import { alertsOf, daysOf, joinOf, sessionsOf, sorted } from './flight-models.js'
import { workingDirectory } from './harness.js'

/** A kill at a changelog's commit comes before that transaction's results, and one at an output's before its checkpoint. */
const VICTIMS = ['flights', 'alerts-state', 'alerts', 'days-state', 'days', 'sessions', 'joined-state', 'joined']

const FAULTS = ['--import', new URL('stream-processing-faults.mjs', import.meta.url).href]

it.runIf(HAS_MODULE_HOOKS)('stores each result once through kills', async () => {
  const program = join(await compileExamples('stream-processing'), 'stream-processing/flight-delays.js')
  const cwd = workingDirectory()
  const run = (...args: string[]) => runNode(args, { cwd, timeoutMs: 100_000 })
  for (const victim of VICTIMS)
    expect(await run(...FAULTS, program, victim), victim).toEqual({ ended: 'SIGKILL', output: '' })
  const { ended, output } = await run(program)
  expect(ended, output).toBe(0)

  async function read<T>(name: string) {
    await using wal = await openWal(join(cwd, 'data/flight-delays', name), { encoding: json<T>() })
    return (await wal.replay().toArray()).map(({ data }) => data)
  }
  const flights = await read<Flight>('flights')
  expect(flights).toHaveLength(20_000)
  const joined = joinOf(flights, await read<Weather>('weather'))
  const model = { alerts: alertsOf(flights), days: daysOf(flights), sessions: sessionsOf(flights), joined }
  for (const [name, expected] of Object.entries(model)) {
    expect(expected.length, name).toBeGreaterThan(100)
    expect(sorted(await read(name)), name).toEqual(sorted(expected))
  }
})
