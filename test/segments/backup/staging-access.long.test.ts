// The staging directory on the real file system, as any user. root.integration.test.ts has the tests that need two users.
import * as fs from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished } from 'vitest'
import type { FileSystem, Identity } from '../../../src/common/backend/file-system.js'
import { backupWal } from '../../../src/extensions/admin/backup.js'
import { nodeFileSystem } from '../../../src/file-system/node.js'
import { openWal } from '../../../src/index.js'
import { withOverrides } from '../../../src/util/overrides.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

const modeOf = (path: string) => fs.statSync(path).mode & 0o777

async function setup() {
  const base = tempDirectory('staging')
  onTestFinished(() => fs.rmSync(base, { recursive: true }))
  await using wal = await openWal(join(base, 'log'), { fileMode: 0o660 })
  await wal.append('a')
  return { base, log: join(base, 'log'), target: join(base, 'copy'), staging: join(base, 'copy.tmp') }
}

/** Reports other owners than the real ones, and cannot change a directory's mode. */
function withOwners(uidOf: (found: Identity) => number): FileSystem {
  const disguise = (found: Identity) => ({ ...found, user: { uid: uidOf(found), gid: 0 } })
  return {
    ...nodeFileSystem,
    setDirectoryAccess: async () => {},
    identify: async paths => (await nodeFileSystem.identify!(paths)).map(found => found && disguise(found)),
    async open(path, mode, options) {
      const file = await nodeFileSystem.open(path, mode, { ...options, user: undefined })
      return withOverrides(file, { identify: () => disguise(file.identify!()) })
    },
  }
}

describe.skipIf(process.platform === 'win32')('a staging directory', () => {
  it.each(['is new', 'was writable for everybody'])('that %s is private until it is published', async kind => {
    const { log, target, staging } = await setup()
    if (kind !== 'is new') {
      fs.mkdirSync(staging)
      fs.chmodSync(staging, 0o777)
    }
    const modes = new Set<number>()
    await backupWal(log, target, { onProgress: () => modes.add(modeOf(staging)) })
    expect([...modes, modeOf(target)]).toEqual([0o700, 0o770])
  })

  it('is refused, and left as it is, if it belongs to another user', async () => {
    const { base, log, target, staging } = await setup()
    fs.mkdirSync(staging)
    const fileSystem = withOwners(({ kind }) => (kind === 'directory' ? 4711 : 4712))
    await expect(backupWal(log, target, { fileSystem })).rejects.toThrow('it belongs to another user')
    expect(fs.readdirSync(base).sort()).toEqual(['copy.tmp', 'log'])
  })

  it('is cleared on a file system that gives every file the same owner and mode', async () => {
    const { base, log, target, staging } = await setup()
    fs.mkdirSync(staging)
    await backupWal(log, target, { fileSystem: withOwners(() => 4711) })
    expect(fs.readdirSync(base).sort()).toEqual(['copy', 'log'])
  })
})
