import { chownSync, readdirSync } from 'node:fs'
import { expect, it } from 'vitest'
import { useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'
import { requireRoot } from '../helpers/machine.js'
import { openLog } from '../helpers/open-log.js'
import { execFileSync } from '../helpers/sync-process.js'

useWorkingDirectory()

it('doctor fails for files that the owner of the log cannot open', async () => {
  requireRoot('chown')
  const wal = await openLog('log')
  await wal.append('one')
  await wal.consumer('mailer').checkpoint(1)
  const segment = wal.segments()[0]!.path
  await wal.close()
  for (const path of [segment, 'log/manifest', 'log/consumers/mailer', 'log/consumers', 'log']) {
    execFileSync('chown', ['-R', '65532:65532', 'log'])
    expect((await walrus('doctor log')).status).toBe(0)
    chownSync(path, 0, 0)
    expect(await walrus('doctor log'), path).toMatchObject({
      status: 3,
      out: expect.stringMatching(/bad.*permissions/),
    })
  }
})

it('bench measures each sync policy and removes its logs', async () => {
  const rows = JSON.parse((await walrus('bench . --seconds 1 --json')).out)
  expect(rows).toHaveLength(3)
  for (const row of rows) expect(row.perSecond).toBeGreaterThan(0)
  expect(readdirSync('.')).toEqual([])
})
