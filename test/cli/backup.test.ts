import { cpSync, existsSync } from 'node:fs'
import { expect, it } from 'vitest'
import { backupWal, verifyWal } from '../../src/extensions/admin/index.js'
import { openWal } from '../../src/index.js'
import { indexes, useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'
import { openLog } from '../helpers/open-log.js'

useWorkingDirectory()
const lock = { acquire: async () => ({ release: async () => undefined }) }

it.each([{}, { lock }])('backs up and restores a log without disturbing its writer: %j', async options => {
  const wal = await openLog('log', options)
  await wal.appendBatch(['one', 'two'])
  expect(await walrus('backup log backup')).toMatchObject({ status: 0 })
  await wal.append('three')
  await wal.close()
  expect(await walrus('restore backup restored')).toMatchObject({ status: 0 })
  expect([await indexes('cat log'), await indexes('cat restored')]).toEqual([
    [1, 2, 3],
    [1, 2],
  ])
})

it('refuses a folder that only has logs one level down', async () => {
  for (const name of ['orders', 'dead']) await (await openWal(`data/${name}`)).close()

  const message = expect.stringContaining('There is no log in')
  for (const command of ['verify data', 'restore data restored'])
    expect(await walrus(command)).toMatchObject({ status: 1, err: message })
  await expect(verifyWal('data')).rejects.toMatchObject({ code: 'WAL_NOT_FOUND', message })
  await expect(backupWal('data', 'restored')).rejects.toMatchObject({ code: 'WAL_NOT_FOUND', message })
  expect(existsSync('restored')).toBe(false)
})

it.each(['append log', 'trim log --before 1', 'repair log --yes', 'copy log copy', 'consumers reset log view'])(
  '%s needs --force-unlock after a writer with a custom lock crashed',
  async command => {
    await using wal = await openLog('original', { lock })
    await wal.consumer('view').checkpoint(await wal.append('one'))
    cpSync('original', 'log', { recursive: true })
    expect((await walrus(command)).err).toContain('--force-unlock')
    expect(await walrus(`${command} --force-unlock`)).toMatchObject({ status: 0 })
    expect(existsSync('log/lock-owner')).toBe(false)
  },
)
