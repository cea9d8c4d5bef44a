import { afterEach, describe, expect, it, vi } from 'vitest'
import { Archive } from '../../../src/extensions/ship/archive/archive.js'
import { BacklogSimulation } from './backlog-simulation.js'
import { Simulation } from './simulation.js'

// For a long run: npm run soak -- all --minutes 10 archive
const seed = Number(process.env['SEED'] ?? 1)
const shortSeeds = Array.from({ length: Number(process.env['SEEDS'] ?? 1) }, (_, i) => seed + 1 + i)

it.each(shortSeeds)('restores exactly through three weeks with an incident on each day (seed %d)', async seed => {
  const simulation = new Simulation(seed, { isEventful: true })
  await simulation.run(21)
  for (const [event, count] of Object.entries(simulation.history.counts)) expect(count, event).toBeGreaterThan(0)
})

// Eight consecutive seeds cover every setup.
const backlogSeeds = Array.from({ length: Math.max(8, shortSeeds.length) }, (_, i) => seed + i)

it.each(backlogSeeds)('restores the live entries after any object of a backlog (seed %d)', async seed => {
  await new BacklogSimulation(seed).run(4)
})

describe('a simulated year', { timeout: 600_000 }, () => {
  afterEach(() => void vi.restoreAllMocks())

  it('restores every shipped and retained state exactly', async () => {
    const simulation = new Simulation(seed)
    await simulation.run(365)
    console.log(`seed ${seed}`, simulation.counts)
    for (const [event, count] of Object.entries(simulation.counts)) expect(count, event).toBeGreaterThan(2)
  })

  it('fails if claims are deleted like other objects (negative control)', async () => {
    vi.spyOn(Archive.prototype, 'delete').mockImplementation(async function (this: Archive, objects) {
      for (const { name } of [...this.obsolete, ...objects]) await this.client.delete(name)
    })
    await expect(new Simulation(seed).run(365)).rejects.toThrow(/^replaced writer/)
  })

  it('fails if pruning ignores which objects the retained points need (negative control)', async () => {
    const { pointAt } = Archive.prototype
    vi.spyOn(Archive.prototype, 'pointAt').mockImplementation(async function (this: Archive, time) {
      const point = await pointAt.call(this, time)
      return point && this.name === 'unreliable' ? { ...point, base: point.sequence } : point
    })
    await expect(new Simulation(seed).run(365)).rejects.toThrow(/^retained state/)
  })
})
