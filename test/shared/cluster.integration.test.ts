import { expect, it } from 'vitest'
import { IS_WINDOWS } from '../helpers/platform.js'
import { runNodeInTempDir } from '../helpers/process.js'
import { fromRoot } from '../helpers/project.js'
import { IS_SOAK } from '../helpers/tier.js'

const [reloads, kills] = IS_SOAK ? [10, 50] : [3, 4]

it.runIf(!IS_WINDOWS)('keeps accounts consistent while node:cluster reloads and kills the owner', async () => {
  const args = [fromRoot('test', 'shared', 'bank.mjs'), 'log', String(reloads), String(kills)]
  const { ended, output } = await runNodeInTempDir(args, IS_SOAK ? 1_800_000 : 110_000)
  expect(ended, output).toBe(0)
  const counts = JSON.parse(output.trim().split('\n').at(-1)!)
  expect(counts.killed).toBe(kills)
  expect(counts.owner).toBeGreaterThan(reloads + kills)
  expect(counts.acknowledged).toBeGreaterThanOrEqual(10 * (reloads + kills))
})
