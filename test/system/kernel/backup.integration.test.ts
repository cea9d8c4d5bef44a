import { randomBytes } from 'node:crypto'
import { readdirSync, rmSync, statfsSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeAll, expect, it, onTestFinished } from 'vitest'
import { backupWal, repairWal, trimWal, verifyWal } from '../../../src/extensions/admin/index.js'
import { Mount } from '../../helpers/kernel/fixtures.js'
import { requireRoot } from '../../helpers/machine.js'
import { openBytes } from '../../helpers/open-log.js'
import { execFileSync } from '../../helpers/sync-process.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

beforeAll(() => requireRoot('mount', 'mkfs.xfs'))

it('uses reflinks on XFS, and the backup survives corruption of the source', async () => {
  const disk = Mount.image('xfs')
  onTestFinished(() => disk.remove())
  const freeBytes = () => statfsSync(disk.path).bavail * statfsSync(disk.path).bsize
  await using wal = await openBytes(join(disk.path, 'log'))
  await wal.append(randomBytes(4 << 20))
  const sealed = (await wal.rotate())!
  const before = freeBytes()
  const reports = [await wal.backup(join(disk.path, 'a')), await backupWal(wal.directory, join(disk.path, 'b'))]
  expect(before - freeBytes()).toBeLessThan(1 << 20)
  writeFileSync(sealed.path, 'overwritten', { flag: 'r+' })
  for (const { directory } of reports) expect(await verifyWal(directory)).toMatchObject({ ok: true, entries: 1 })
})

it("keeps the owner and mode when root writes to another user's log", async () => {
  const base = tempDirectory('owner')
  onTestFinished(() => rmSync(base, { recursive: true }))
  const directory = join(base, 'log')
  await (await openBytes(directory, { fileMode: 0o640, reserveBytes: 0 })).close()
  execFileSync('chown', ['-R', '65532:65533', directory])
  const commands = [
    async () => {
      await using wal = await openBytes(directory)
      await wal.append('one')
      await wal.rotate()
      await wal.consumer('view').checkpoint(1)
    },
    () => repairWal(directory, { strategy: 'salvage', dryRun: false }),
    () => trimWal(directory, { before: 2 }),
    () => backupWal(directory, join(base, 'backup')),
  ]
  for (const command of commands) {
    rmSync(join(directory, 'lock'))
    await command()
    for (const name of readdirSync(base, { recursive: true, encoding: 'utf8' })) {
      const stats = statSync(join(base, name))
      expect([stats.uid, stats.gid, stats.mode & 0o777], name).toEqual([65532, 65533, stats.isFile() ? 0o640 : 0o750])
    }
  }
})
