import { rmSync } from 'node:fs'
import { pathToFileURL } from 'node:url'
import { beforeAll, expect, it } from 'vitest'
import { runNode } from '../helpers/process.js'
import { assertBuildIsFresh, fromRoot } from '../helpers/project.js'
import { tempDirectory } from '../helpers/temp-directory.js'

beforeAll(assertBuildIsFresh)

it('diagnostics channel subscriptions survive garbage collection', async () => {
  const directory = tempDirectory('diagnostics')
  try {
    const program = [fromRoot('test/engine/diagnostics.mjs'), pathToFileURL(fromRoot('dist/index.js')).href, directory]
    const { ended, output } = await runNode(['--expose-gc', ...program], { cwd: directory, timeoutMs: 30_000 })
    expect(ended, output).toBe(0)
    expect(output.trim()).toBe('5')
  } finally {
    rmSync(directory, { recursive: true })
  }
})
