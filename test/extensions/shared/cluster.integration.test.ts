import { expect, it, onTestFinished } from 'vitest'
import { Mount } from '../../helpers/kernel/fixtures.js'
import { requireRoot } from '../../helpers/machine.js'
import { runNodeInTempDir } from '../../helpers/process.js'
import { fromRoot } from '../../helpers/project.js'
import { IS_SOAK } from '../../helpers/tier.js'

/** With 0, each fault meets one reload and one kill. */
const seconds = Number(process.env['WALRUS_SHARED_SECONDS'] ?? (IS_SOAK ? 600 : 0))
/** Only a backstop. bank.mjs fails by itself if one round makes no progress. */
const timeoutMs = seconds * 1000 + 600_000

it(
  'keeps accounts and streams consistent while node:cluster reloads and kills the owner during outages',
  async () => {
    requireRoot('fallocate', 'mkfs.ext4', 'mount')
    const disk = Mount.image('ext4')
    onTestFinished(() => disk.remove())
    const args = [fromRoot('test', 'extensions', 'shared', 'bank.mjs'), disk.path, String(seconds), 'fill']
    const { ended, output } = await runNodeInTempDir(args, timeoutMs)
    expect(ended, output).toBe(0)
    const counts = JSON.parse(/^\{"owner".*/m.exec(output)![0])
    expect(counts.killed).toBeGreaterThanOrEqual(5)
    expect(counts.owner).toBeGreaterThan(10)
    if (seconds > 0) console.log(counts)
  },
  timeoutMs + 10_000,
)
