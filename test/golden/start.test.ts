import { cpSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { beforeEach, describe, expect, it } from 'vitest'
import { verifyWal } from '../../src/extensions/admin/index.js'
import { followWal, json, openWal } from '../../src/index.js'
import { HAS_SQLITE } from '../helpers/platform.js'
import { fromRoot } from '../helpers/project.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { rebuildAmounts } from './start-mark.js'

/**
 * A log with the entries 3, 4 and 5, in which a follower of release 0.3 (commit 16c17e1af) has recorded that its read model
 * starts at entry 3. write-start.mjs wrote it. Every later release must read it, so never regenerate it.
 */
const FOLDER = fromRoot('test', 'golden', 'format-0.3-start')
const encoding = json<number>()

let directory: string
beforeEach(() => {
  const root = tempDirectory('golden')
  cpSync(FOLDER, root, { recursive: true })
  directory = join(root, 'sales')
  return () => rmSync(root, { recursive: true })
})

describe.runIf(HAS_SQLITE)('the start that a follower of release 0.3 has recorded', () => {
  it('lets a lost read model be rebuilt while the log has its first entry', async () => {
    await using follower = await followWal(directory, { encoding })
    expect(await rebuildAmounts(follower)).toBe(3 + 4 + 5)
    expect((await verifyWal(directory)).findings).toEqual([])
  })

  it('holds no entries, and refuses a rebuild without them until deleteConsumer()', async () => {
    await using wal = await openWal(directory, { encoding })
    await wal.truncateBefore(4)
    await using follower = await followWal(directory, { encoding })
    await expect(rebuildAmounts(follower)).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })

    await wal.deleteConsumer('amounts')
    expect(await rebuildAmounts(follower)).toBe(4 + 5)
  })
})
