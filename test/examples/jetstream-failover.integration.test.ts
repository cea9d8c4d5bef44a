import { join } from 'node:path'
import { expect, it } from 'vitest'
import { runNodeInTempDir } from '../helpers/process.js'
import { compileExamples } from './compile.js'

it('09-jetstream-failover.ts passes its own assertions', async () => {
  const program = join(await compileExamples('jetstream'), '09-jetstream-failover.js')
  const { ended, output } = await runNodeInTempDir([program], 100_000)
  expect(ended, output).toBe(0)
})
