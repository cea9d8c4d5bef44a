import { beforeAll, expect, it } from 'vitest'
import { requireRoot } from '../../helpers/machine.js'
import { runNode } from '../../helpers/process.js'
import { assertBuildIsFresh, projectRoot } from '../../helpers/project.js'
import { IS_SOAK } from '../../helpers/tier.js'

requireRoot('mount', 'mkfs.ext4', 'mkfs.xfs', 'mkfs.btrfs')
beforeAll(assertBuildIsFresh)

// test/system/kernel covers the plain file systems. `npm run soak -- mounts` also covers mount options and FUSE file systems.
it.each(IS_SOAK ? ['ext4', 'xfs', 'btrfs', 'overlay on ext4'] : ['overlay on ext4'])(
  'survives a kill, a full disk and power loss on %s',
  async name => {
    const { ended, output } = await runNode(['test/system/mounts/main.mjs', name], {
      cwd: projectRoot,
      timeoutMs: 110_000,
    })
    expect(ended, output).toBe(0)
    expect(output).toContain('file systems: 1,')
  },
)
