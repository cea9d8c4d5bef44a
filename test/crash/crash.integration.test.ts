import { beforeAll, describe, expect, it } from 'vitest'
import { CONTROLS } from './controls.js'
import { compileSimulation, runSimulation, TIMEOUT_MS } from './run.js'

describe('crash simulation', { timeout: TIMEOUT_MS }, () => {
  beforeAll(compileSimulation)

  it('keeps acknowledged entries after a power loss or kill at any operation', async () => {
    // `npm run soak:crash` explores more.
    const states = 2000
    // The unit tier uses seed 1.
    const args = ['--only', 'crash', '--states', `${states}`, '--seed', '2']
    expect(await runSimulation('crash states explored', 'main.js', ...args)).toBeGreaterThanOrEqual(states)
  })

  it('keeps key versions and producer sequences after a power loss or kill', async () => {
    const args = ['--only', 'crash', '--workload', 'keys', '--policy', 'fsync', '--states', '1000', '--threads', '1']
    expect(await runSimulation('crash states explored', 'main.js', ...args)).toBeGreaterThanOrEqual(1000)
  })

  it('erases deleted entries and no others after a power loss or kill', async () => {
    const args = ['--only', 'crash', '--workload', 'erase', '--policy', 'never', '--states', '1000', '--threads', '1']
    expect(await runSimulation('crash states explored', 'main.js', ...args)).toBeGreaterThanOrEqual(1000)
  })

  it('loads the states of a replay, and erases stored ones, after a power loss or kill', async () => {
    const args = ['--only', 'crash', '--workload', 'states', '--policy', 'never', '--states', '500', '--threads', '1']
    expect(await runSimulation('crash states explored', 'main.js', ...args)).toBeGreaterThanOrEqual(500)
  })

  it('does the same after a full disk or an I/O error', async () => {
    const args = ['--only', 'fault', '--workload', 'states', '--policy', 'always', '--stride', '24', '--threads', '1']
    expect(await runSimulation('fault points tried', 'main.js', ...args)).toBeGreaterThan(100)
  })

  it('keeps acknowledged entries after an I/O error, close() or abort at any operation', async () => {
    expect(await runSimulation('fault points tried', 'main.js', '--only', 'fault', '--stride', '24')).toBeGreaterThan(
      500,
    )
  })

  it('returns the original data or a WalError after a bit flip', async () => {
    expect(await runSimulation('corruptions tried', 'main.js', '--only', 'corruption')).toBeGreaterThan(1000)
  })

  it('returns no phantom entries from structurally corrupt files, and open agrees with verify', async () => {
    // `npm run soak:corruption` tries 100,000.
    expect(await runSimulation('corrupt directories tried', 'structure/main.js', '--count', '300')).toBe(300)
  })

  it("ends a follower's scan of a dead writer whose watermark has an impossible index", async () => {
    const args = ['--seed', '987321', '--at', '47']
    expect(await runSimulation('corrupt directories tried', 'structure/main.js', ...args)).toBe(1)
  })

  it('detects every injected bug', async () => {
    expect(await runSimulation('negative controls caught', 'control.js')).toBe(CONTROLS.length)
  })
})
