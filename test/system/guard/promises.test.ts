import { createHook } from 'node:async_hooks'
import { rmSync } from 'node:fs'
import { expect, it, onTestFinished } from 'vitest'
import { openLog } from '../../helpers/open-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

const CALLS = 1000

// Allocated bytes depend on the V8 version, so their limits are in bench/allocations.mjs.
it.each([
  ['append', 1],
  ['submit', 0],
] as const)('%s() creates %i promises per call', async (method, expected) => {
  const directory = tempDirectory('promises')
  onTestFinished(() => rmSync(directory, { recursive: true }))
  await using wal = await openLog(directory, { sync: 'never' })
  // The first call also schedules the commit.
  const results = [wal[method]('entry')]
  let promises = 0
  const hook = createHook({ init: (_id, type) => void (type === 'PROMISE' && promises++) }).enable()
  for (let i = 0; i < CALLS; i++) results.push(wal[method]('entry'))
  hook.disable()
  await Promise.all(results)
  expect(promises).toBe(expected * CALLS)
})
