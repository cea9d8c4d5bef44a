import { mkdirSync } from 'node:fs'
import { expect, it } from 'vitest'
import { openWal } from '../../src/index.js'
import { useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'

useWorkingDirectory()

async function appendAndRotate(): Promise<void> {
  await using wal = await openWal('log')
  await wal.append('entry')
  await wal.rotate()
}

it('lists the hold of a separate shipper, and deletes it by name', async () => {
  mkdirSync('archive')
  await appendAndRotate()
  await walrus('ship log archive --once')
  await appendAndRotate()
  expect((await walrus('trim log --before 3')).err).toContain('first index 2')

  const [, name] = /separate shipper '(.+?)' holds the entries from 2/.exec((await walrus('consumers list log')).err)!
  expect((await walrus(`consumers delete log ${name}`)).err).toContain('deleted with 1 entry unprocessed')
  expect((await walrus('trim log --before 3')).err).toContain('first index 3')
})
