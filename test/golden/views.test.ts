import { cpSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { firstValueFrom } from 'rxjs'
import { expect, it, onTestFinished } from 'vitest'
import { backupWal, verifyWal } from '../../src/extensions/admin/index.js'
import { json, openWal, type Wal } from '../../src/index.js'
import { scanLog } from '../../src/rxjs.js'
import { fromRoot } from '../helpers/project.js'
import { tempDirectory } from '../helpers/temp-directory.js'

/**
 * A backup by release 0.1 of a log that had the entries 1, 2, 3 and 4. Both views have saved at 2 and 3, and the first
 * two entries are deleted. Every later release must read it, so never regenerate it.
 */
const FOLDER = fromRoot('test', 'golden', 'format-0.1-views')

function viewsOf(wal: Wal<number>) {
  const sum = scanLog(wal, 'sum', {
    initial: () => 0,
    evolve: (sum, n) => sum + n,
    encoding: json<number>(),
    revision: 1,
  })
  const seen = scanLog(wal, 'seen', { initial: () => new Set<number>(), evolve: (seen, n) => seen.add(n) })
  return Promise.all([firstValueFrom(sum), firstValueFrom(seen)])
}

it('restores the views of a backup by release 0.1', async () => {
  const root = tempDirectory('golden')
  onTestFinished(() => rmSync(root, { recursive: true }))
  const [backup, restored] = [join(root, 'backup'), join(root, 'restored')]
  cpSync(FOLDER, backup, { recursive: true })
  expect((await verifyWal(backup)).findings).toEqual([])
  expect(await backupWal(backup, restored)).toMatchObject({ firstIndex: 3, lastIndex: 4, warnings: [] })

  await using wal = await openWal(restored, { encoding: json<number>() })
  const holds = Object.fromEntries(wal.consumers().map(({ name, checkpointIndex }) => [name, checkpointIndex]))
  expect(holds).toEqual({ 'walrus.view.seen': 3, 'walrus.view.sum': 3 })
  expect(await viewsOf(wal)).toEqual([10, new Set([1, 2, 3, 4])])
})
