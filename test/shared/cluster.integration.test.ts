import { expect, it } from 'vitest'
import { IS_WINDOWS } from '../helpers/platform.js'
import { runNodeInTempDir } from '../helpers/process.js'
import { fromRoot } from '../helpers/project.js'
import { IS_SOAK } from '../helpers/tier.js'

const [reloads, kills] = IS_SOAK ? [100, 500] : [3, 50]
/** Only a backstop. bank.mjs fails by itself if one round makes no progress. */
const timeoutMs = IS_SOAK ? 3_600_000 : 900_000

it.runIf(!IS_WINDOWS)(
  'keeps accounts consistent while node:cluster reloads and kills the owner',
  async () => {
    const args = [fromRoot('test', 'shared', 'bank.mjs'), 'log', String(reloads), String(kills)]
    const { ended, output } = await runNodeInTempDir(args, timeoutMs)
    expect(ended, output).toBe(0)
    const counts = JSON.parse(output.trim().split('\n').at(-1)!)
    expect(counts.killed).toBe(kills)
    expect(counts.owner).toBeGreaterThan(reloads + kills)
    expect(counts.acknowledged).toBeGreaterThanOrEqual(10 * (reloads + kills))
  },
  timeoutMs + 10_000,
)
