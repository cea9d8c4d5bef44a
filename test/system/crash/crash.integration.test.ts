import { beforeAll, describe, expect, it } from 'vitest'
import { IS_SOAK } from '../../helpers/tier.js'
import { CONTROLS } from './controls.js'
import { compileSimulation, runSimulation, TIMEOUT_MS } from './run.js'

/** Runs whole workloads until it has explored at least that many crash states. */
async function exploreCrashes(states: number, ...more: string[]): Promise<void> {
  const args = ['--only', 'crash', '--states', `${states}`, '--threads', '1', ...more]
  expect(await runSimulation('crash states explored', 'main.js', ...args)).toBeGreaterThanOrEqual(states)
}

/** Fails every fsync of a workload, and a sample of its other operations. */
function injectFaults(...more: string[]): Promise<number> {
  return runSimulation('fault points tried', 'main.js', '--only', 'fault', '--stride', '24', '--threads', '1', ...more)
}

/** The soak tier tries every sync policy. */
const somePolicies = IS_SOAK ? [] : ['--policy', 'always']

describe('crash simulation', { timeout: TIMEOUT_MS }, () => {
  beforeAll(compileSimulation)

  it('keeps acknowledged entries after a power loss or kill at any operation', async () => {
    // The unit tier uses seed 1.
    await exploreCrashes(IS_SOAK ? 2000 : 500, '--seed', '2')
  })

  it.runIf(IS_SOAK)('keeps key versions and producer sequences after a power loss or kill', async () => {
    await exploreCrashes(1000, '--workload', 'keys', '--policy', 'fsync')
  })

  it('erases deleted entries and no others after a power loss or kill', async () => {
    await exploreCrashes(1000, '--workload', 'erase', '--policy', 'never')
  })

  it('loads the states of a replay, and erases stored ones, after a power loss or kill', async () => {
    await exploreCrashes(500, '--workload', 'states', '--policy', 'never')
  })

  it('does the same after a full disk or an I/O error', async () => {
    expect(await injectFaults('--workload', 'states', '--policy', 'always')).toBeGreaterThan(100)
  })

  it('keeps acknowledged entries after an I/O error, close() or abort at any operation', async () => {
    expect(await injectFaults(...somePolicies)).toBeGreaterThan(IS_SOAK ? 500 : 100)
  })

  it('keeps a backlog of segments after a power loss, a kill or an I/O error at any operation', async () => {
    await exploreCrashes(500, '--workload', 'backlog', '--policy', 'always')
    expect(await injectFaults('--workload', 'backlog', '--policy', 'always')).toBeGreaterThan(100)
  })

  it('finds each stored id, and no other, after a power loss, a kill or an I/O error at any operation', async () => {
    await exploreCrashes(500, '--workload', 'ids', '--policy', 'always')
    expect(await injectFaults('--workload', 'ids', '--policy', 'always', '--stride', '50')).toBeGreaterThan(100)
  })

  it('lets retention follow only a durable checkpoint, whichever fsync fails', async () => {
    expect(await injectFaults('--workload', 'consume', '--policy', 'always', '--stride', '200')).toBeGreaterThan(80)
  })

  it('returns the original data or a WalError after a bit flip', async () => {
    const tried = await runSimulation('corruptions tried', 'main.js', '--only', 'corruption', ...somePolicies)
    expect(tried).toBeGreaterThan(IS_SOAK ? 1000 : 300)
  })

  it('returns no phantom entries from structurally corrupt files, and open agrees with verify', async () => {
    // `npm run soak -- corruption` tries 100,000.
    expect(await runSimulation('corrupt directories tried', 'structure/main.js', '--count', '100')).toBe(100)
  })

  it("ends a follower's scan of a dead writer whose watermark has an impossible index", async () => {
    const args = ['--seed', '987321', '--at', '47']
    expect(await runSimulation('corrupt directories tried', 'structure/main.js', ...args)).toBe(1)
  })

  it('detects injected bugs', async () => {
    const names = CONTROLS.filter(({ isInCi }) => isInCi).map(({ name }) => name)
    expect(await runSimulation('negative controls caught', 'control.js', ...names)).toBe(names.length)
  })
})
