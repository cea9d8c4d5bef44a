import fs, { type StatsFs } from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { expect, it, onTestFinished, vi } from 'vitest'
import { nodeFileSystem } from '../../src/file-system/node.js'
import { useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'

useWorkingDirectory()

const GIB = 2 ** 30
/** A bind mount of Docker Desktop with 1 GiB free. */
const BIND_MOUNT = { bsize: 2 ** 20, frsize: 4096, blocks: GIB, bavail: GIB / 4096 }

function mockStatfs(figures: Partial<StatsFs> & { frsize?: number | undefined }): void {
  const stats = { ...fs.statfsSync('.'), ...figures }
  const mock = vi.spyOn(fs.promises, 'statfs').mockResolvedValue(stats)
  syncBuiltinESMExports()
  onTestFinished(() => {
    mock.mockRestore()
    syncBuiltinESMExports()
  })
}

it.each([
  ['frsize', BIND_MOUNT],
  ['bsize, if Node.js reports no frsize', { ...BIND_MOUNT, bsize: 4096, frsize: undefined }],
])('counts free space in units of %s', async (_, figures) => {
  mockStatfs(figures)
  expect(await nodeFileSystem.freeBytes!('.')).toBe(GIB)
})

it('makes doctor fail a bind mount that cannot hold the bound', async () => {
  await walrus('append log', 'one\n')
  mockStatfs(BIND_MOUNT)
  expect((await walrus('doctor log --max-bytes 2G')).out).toMatch(/bad +volume .* too small/)
})

it('does not make doctor call a file system full that reports no capacity', async () => {
  await walrus('append log', 'one\n')
  mockStatfs({ blocks: 0, bavail: 0 })
  const { out } = await walrus('doctor log --max-bytes 2G')
  expect(out).toMatch(/note +space +unknown/)
  expect(out).toMatch(/note +volume +unknown/)
})
