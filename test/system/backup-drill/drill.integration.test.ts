// Each copy of a running recorder must pass verification, have every entry acknowledged before it, and give exact views.
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { rolldown } from 'rolldown'
import { afterAll, describe, expect, it } from 'vitest'
import { breakPlugin } from '../../helpers/breaks.js'
import { runNode } from '../../helpers/process.js'
import { fromRoot } from '../../helpers/project.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { IS_SOAK } from '../../helpers/tier.js'
import { CONTROLS, type Control } from './controls.js'

const TIMEOUT_MS = IS_SOAK ? 3_600_000 : 300_000
const root = tempDirectory('drill')
afterAll(() => rmSync(root, { recursive: true }))

async function build(control?: Control): Promise<string> {
  const input = fromRoot('test/system/backup-drill/main.ts')
  const bundle = await rolldown({ input, platform: 'node', plugins: [control && breakPlugin(control)] })
  await bundle.write({ dir: root, format: 'esm', entryFileNames: 'main.mjs', chunkFileNames: '[hash].mjs' })
  await bundle.close()
  return join(root, 'main.mjs')
}

describe('on a simulated disk', { timeout: TIMEOUT_MS }, () => {
  const simulate = async (seeds: number, control?: Control) =>
    runNode([await build(control), String(seeds)], { cwd: root, timeoutMs: TIMEOUT_MS })

  it('a backup restores exact views after a power loss', async () => {
    const { ended, output } = await simulate(IS_SOAK ? 1000 : 20)
    expect(ended, output).toBe(0)
  })

  // A run ends at its first alarm.
  it.each(CONTROLS)('the drill fails if a backup $name', async control => {
    expect(await simulate(300, control)).toEqual({ ended: 1, output: expect.stringMatching(control.alarm) })
  })
})
