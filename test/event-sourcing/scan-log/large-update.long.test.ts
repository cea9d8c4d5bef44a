import { rmSync } from 'node:fs'
import { pathToFileURL } from 'node:url'
import { expect, it, onTestFinished } from 'vitest'
import { runNode } from '../../helpers/process.js'
import { assertBuildIsFresh, fromRoot } from '../../helpers/project.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

it('appends a large batch with update() in a heap that cannot hold all of its decoded entries', async () => {
  assertBuildIsFresh()
  const directory = tempDirectory('large-update')
  onTestFinished(() => rmSync(directory, { recursive: true }))
  const program = [
    fromRoot('test/event-sourcing/scan-log/large-update.mjs'),
    pathToFileURL(fromRoot('dist')).href,
    directory,
  ]
  const { ended, output } = await runNode(['--max-old-space-size=68', ...program], {
    cwd: directory,
    timeoutMs: 60_000,
  })
  expect([ended, output.trim()]).toEqual([0, '200000'])
})
