import { expect, it } from 'vitest'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { runSeed } from './trial.js'

it('lets whole applications continue after damage, through the archive and through a repair', async () => {
  const outcomes = new Set<string>()
  for (let seed = 1; seed <= 4; seed++)
    expect(await runSeed(tempDirectory('repair'), seed, outcome => outcomes.add(outcome))).toEqual([])
  expect([...outcomes]).toEqual(expect.arrayContaining(['the archive has everything', 'a salvage loses entries']))
}, 300_000)
