import { expect, it } from 'vitest'
import { compileSimulation, runSimulation, TIMEOUT_MS } from './run.js'

it('keeps acknowledged entries after a power loss or kill at any operation', { timeout: TIMEOUT_MS }, async () => {
  await compileSimulation()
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
