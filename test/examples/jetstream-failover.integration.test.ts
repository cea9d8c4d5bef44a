import { join } from 'node:path'
import { expect, it } from 'vitest'
import { runNodeInTempDir } from '../helpers/process.js'
import { compileExamples } from './compile.js'

it('integrations/jetstream.ts passes its own assertions', async () => {
  const program = join(await compileExamples('jetstream'), 'integrations/jetstream.js')
  const { ended, output } = await runNodeInTempDir([program], 100_000)
  expect(ended, output).toBe(0)
})
