import { chmodSync, readdirSync, rmSync, statSync, utimesSync } from 'node:fs'
import { resolve } from 'node:path'
import { beforeEach, expect, it } from 'vitest'
import { diagnose } from '../../src/cli/commands/doctor.js'
import { expectedGrowth } from '../../src/cli/support/volume.js'
import { openWal, snapshotStore, text } from '../../src/index.js'
import { useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'
import { HAS_FILE_MODES } from '../helpers/platform.js'

useWorkingDirectory()
beforeEach(async () => {
  await walrus('append log', 'one\n')
})

const failedChecks = async (platform?: NodeJS.Platform) =>
  (await diagnose(resolve('log'), platform)).filter(({ verdict }) => verdict === 'bad').map(({ check }) => check)

it('passes a healthy log and removes its temporary files', async () => {
  const names = readdirSync('log')
  expect((await walrus('doctor log')).status).toBe(0)
  expect(readdirSync('log')).toEqual(names)
})

it.runIf(HAS_FILE_MODES)('fails a world-writable directory, except on Windows', async () => {
  chmodSync('log', 0o777)
  expect(await failedChecks('linux')).toEqual(['permissions'])
  expect(await failedChecks('win32')).toEqual([])
})

it('fails if a file is dated in the future', async () => {
  utimesSync('log/manifest', new Date('2100-01-01'), new Date('2100-01-01'))
  expect(await failedChecks()).toEqual(['clock'])
})

it('fails if the volume cannot hold the bound', async () => {
  expect((await walrus('doctor log --max-bytes 1M')).status).toBe(0)
  const result = await walrus('doctor log --max-bytes 4000T')
  expect(result).toMatchObject({ status: 3, out: expect.stringMatching(/bad +volume .* too small/) })
})

function bytesOnDisk(path: string): number {
  const { size, blocks } = statSync(path)
  return Math.max(size, blocks * 512)
}

it('expects the rest of the bound, a released reserve, and three snapshots of a view', async () => {
  await using wal = await openWal('log', { encoding: text() })
  const { path } = await snapshotStore('log/snapshots/devices').save(wal, 1, 'x'.repeat(10_000))
  await wal.close()
  rmSync('log/reserve-1')

  const segment = readdirSync('log').find(name => name.endsWith('.wal'))
  expect(await expectedGrowth('log', 2 ** 20)).toEqual({
    segments: 2 ** 20 - bytesOnDisk(`log/${segment}`),
    reserve: 64 * 1024,
    snapshots: 2 * bytesOnDisk(path),
  })
})
