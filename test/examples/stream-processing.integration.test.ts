// Kills the example of docs/guides/stream-processing.md, and compares its results with a model.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { json, openWal } from 'walrus-wal'
import type { Flight, Weather } from '../../examples/stream-processing/flight-pipelines.js'
import { runNode } from '../helpers/process.js'
import { compileExamples } from './compile.js'
import { alertsOf, daysOf, joinOf, sessionsOf, sorted } from './flight-models.js'
import { workingDirectory } from './harness.js'

/** A kill at a changelog's commit comes before that transaction's results, and one at an output's before its checkpoint. */
const VICTIMS = ['flights', 'alerts-state', 'alerts', 'days-state', 'days', 'sessions', 'joined-state', 'joined']

/** Kills the process at an early commit of the log in argv, not counting recovery. Small chunks leave work for the next run. */
const SABOTAGE = `
  import * as walrus from 'walrus-wal'
  import * as stores from 'walrus-wal/state-store'
  const { json } = walrus
  let commitsLeft = Infinity
  async function openWal(directory, options) {
    const wal = await walrus.openWal(directory, options)
    return wal.on('commit', () => {
      if (directory.endsWith('/' + process.argv[2]) && --commitsLeft === 0) process.kill(process.pid, 'SIGKILL')
    })
  }
  async function openStateStore(changelog, options) {
    const store = await stores.openStateStore(changelog, options)
    return {
      close: () => store.close(),
      update: change => store.update(change),
      process(...args) {
        commitsLeft = process.argv[2] === 'flights' ? 1 : 2
        return store.process(...args, { chunkMaxBytes: 8192 })
      },
    }
  }`

it('stores each result once through kills', async () => {
  const program = join(await compileExamples('stream-processing'), 'stream-processing/flight-delays.js')
  const sabotaged = program.replace(/js$/, 'sabotaged.js')
  writeFileSync(
    sabotaged,
    readFileSync(program, 'utf8').replace(/^import .* from 'walrus-wal';\nimport .*state-store';/m, SABOTAGE),
  )

  const cwd = workingDirectory()
  const run = (...args: string[]) => runNode(args, { cwd, timeoutMs: 100_000 })
  for (const victim of VICTIMS) expect(await run(sabotaged, victim), victim).toEqual({ ended: 'SIGKILL', output: '' })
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
