import { beforeAll, expect, it } from 'vitest'
import { compileSimulation, runSimulation, TIMEOUT_MS } from './run.js'

beforeAll(compileSimulation, TIMEOUT_MS)

it('keeps acknowledged entries after a power loss or kill at any operation', { timeout: TIMEOUT_MS }, async () => {
  const states = await runSimulation(
    'crash states explored',
    'main.js',
    '--only',
    'crash',
    '--states',
    '200',
    '--threads',
    '1',
  )
  expect(states).toBeGreaterThanOrEqual(200)
})

it('keeps acknowledged entries if a background fsync fails', { timeout: TIMEOUT_MS }, async () => {
  const args = ['--only', 'fault', '--policy', 'interval', '--stride', '200', '--threads', '1']
  expect(await runSimulation('fault points tried', 'main.js', ...args)).toBeGreaterThan(80)
})

it('has stored what a promise claims at the moment when it resolves', { timeout: TIMEOUT_MS }, async () => {
  const args = ['--only', 'claims', '--states', '1000', '--threads', '1']
  expect(await runSimulation('copies checked against claims', 'main.js', ...args)).toBeGreaterThanOrEqual(1000)
})
