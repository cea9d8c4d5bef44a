import { expect, it, onTestFinished, vi } from 'vitest'
import { Uploader } from '../../../src/extensions/ship/shipping/uploader.js'
import { ClaimsScenario } from './claims-scenario.js'

// For a long run: npm run soak -- all --minutes 10 archive-claims
const firstSeed = Number(process.env['SEED'] ?? 1)
const seeds = Array.from({ length: Number(process.env['SEEDS'] ?? 4) }, (_, i) => firstSeed + i)

it.each(seeds)('can restore whatever is reported as archived, from that instant (seed %d)', async seed => {
  await new ClaimsScenario(seed).run()
})

it('fails if the shipped index is one too high (negative control)', async () => {
  const { shippedIndex } = Uploader.prototype
  const spy = vi.spyOn(Uploader.prototype, 'shippedIndex').mockImplementation(function (this: Uploader, epochs) {
    return shippedIndex.call(this, epochs) + 1
  })
  onTestFinished(() => spy.mockRestore())
  const runAll = async () => {
    for (let seed = 1; seed <= 8; seed++) await new ClaimsScenario(seed).run()
  }
  await expect(runAll()).rejects.toThrow('lost entries')
})
