import { chmodSync, readdirSync, utimesSync } from 'node:fs'
import { resolve } from 'node:path'
import { beforeEach, expect, it } from 'vitest'
import { diagnose } from '../../src/cli/doctor.js'
import { HAS_FILE_MODES } from '../helpers/platform.js'
import { useWorkingDirectory, walrus } from './in-process.js'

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
