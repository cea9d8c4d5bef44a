import { readdirSync, rmSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import type { WalOptions } from '../../../src/common/types/opening.js'
import { collectGarbage, countRetained } from '../../helpers/garbage.js'
import { openBytes } from '../../helpers/open-log.js'
import { assertBuildIsFresh, fromRoot } from '../../helpers/project.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

const CYCLES = Number(process.env['WALRUS_LEAK_CYCLES'] ?? 20)
const WARM_UP = 10
const MAX_GROWTH_BYTES = 4_000_000

let root: string
beforeEach(() => {
  root = tempDirectory('leaks')
})
afterEach(() => rmSync(root, { recursive: true }))

const openFiles = () => readdirSync('/proc/self/fd').length

async function heldBytes(): Promise<number> {
  for (let round = 0; round < 4; round++) {
    await new Promise(resolve => setImmediate(resolve))
    collectGarbage()
  }
  const { heapUsed, arrayBuffers } = process.memoryUsage()
  return heapUsed + arrayBuffers
}

/** Exercises a log and abandons readers and a transaction partway. */
async function cycle(options: WalOptions): Promise<void> {
  const directory = join(root, 'log')
  const wal = await openBytes(directory, { sync: 'never', ...options })
  await wal.appendBatch(Array.from({ length: 50 }, (_, i) => `${i}`.repeat(100)))
  await wal.rotate()
  const aborted = new AbortController()
  const tail = wal.tail({ signal: aborted.signal })
  await tail.next()
  const waiting = wal.tail({ from: 'end', signal: aborted.signal }).next()
  aborted.abort(new Error('enough'))
  await expect(waiting).rejects.toThrow('enough')
  for await (const { index } of wal.replay()) if (index > wal.firstIndex + 5) break
  const stream = wal.readable()
  stream.once('data', () => stream.destroy())
  await new Promise(resolve => stream.once('close', resolve))
  wal.getSync(wal.lastIndex)
  await expect(openBytes(directory)).rejects.toMatchObject({ code: 'WAL_LOCKED' })
  await expect(openBytes(directory, { format: 'binary', startIndex: 0 })).rejects.toMatchObject({
    code: 'WAL_INVALID_OPTION',
  })
  const transaction = wal.transaction()
  transaction.append('never committed')
  await wal.truncateBefore(wal.lastIndex - 10)
  await wal.truncateAfter(wal.lastIndex - 1)
  const unfinished = wal.replay()
  await unfinished.next()
  await wal.close()
}

describe.runIf(process.platform === 'linux')('repeated open, use and close', () => {
  it.each([
    ['format binary', { format: 'binary' }],
    ['format ndjson', { format: 'ndjson' }],
  ] as const)('leaks no descriptors or memory, %s', async (_how, options) => {
    let [files, bytes] = [0, 0]
    for (let n = 0; n < WARM_UP + CYCLES; n++) {
      if (n === WARM_UP) [files, bytes] = [openFiles(), await heldBytes()]
      await cycle(options)
    }
    expect(openFiles()).toBe(files)
    expect((await heldBytes()) - bytes).toBeLessThan(MAX_GROWTH_BYTES)
  })
})

/** Loads and uses a fresh copy of the package, as test runners do per file. Returns a weak reference into it. */
async function useCopy(): Promise<WeakRef<object>> {
  const require = createRequire(import.meta.url)
  const forget = () => {
    for (const path of Object.keys(require.cache)) if (path.startsWith(fromRoot('dist'))) delete require.cache[path]
  }
  // An earlier test in this process may have loaded the package.
  forget()
  const { openWal } = require('../../../dist/index.cjs') as { openWal: typeof openBytes }
  const wal = await openWal(join(root, 'log'))
  const waiting = wal.waitForCommit(1).catch(() => undefined)
  await wal.close()
  await waiting
  forget()
  return new WeakRef(wal.constructor)
}

it('lets a copy of the package be garbage collected once its logs are closed', async () => {
  assertBuildIsFresh()
  expect(await countRetained([await useCopy(), await useCopy()])).toBe(0)
})
