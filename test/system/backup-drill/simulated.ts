// Backs up the running recorder on a simulated disk, with random delays and a power loss at a random operation.
import assert from 'node:assert/strict'
import { setImmediate as turn } from 'node:timers/promises'
import { backupWal } from '../../../src/extensions/admin/backup.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { Random } from '../../../src/extensions/testing/simulation/random.js'
import { assertExact, openRecorder, record } from './recorder.js'

/** Bounds the wait for a save, because wal.backup() suspends retention, and a full log gives a view nothing to save. */
const TURNS_PER_SAVE = 300

export async function drill(seed: number): Promise<void> {
  const random = new Random(seed)
  const oneIn = (count: number) => random.below(count) === 0
  const disk = new SimulatedFileSystem({ seed })
  const sync = (['always', 'never', { intervalMs: 3 }] as const)[seed % 3]!
  const wal = await openRecorder('/log', { fileSystem: disk, sync })
  const unlessCrashed = (error: unknown) => (disk.crashed ? undefined : Promise.reject(error))
  const recording = record(wal, turn).catch(unlessCrashed)

  async function delay() {
    for (let left = random.below(oneIn(20) ? 60 : 2); left > 0; left--) await turn()
  }
  async function waitForReplacedSnapshots() {
    const hold = () => wal.consumers()[0]!.checkpointIndex
    for (let save = 0; save < 3 && !disk.crashed; save++) {
      const before = hold()
      for (let left = TURNS_PER_SAVE; left > 0 && !disk.crashed && hold() === before; left--) await turn()
    }
  }

  disk.slow = delay
  await Promise.race([wal.waitForCommit(1 + random.below(400)), recording])
  if (oneIn(4)) for (const { kind, message } of (await wal.verify()).findings) assert(kind !== 'snapshot', message)

  disk.slow = ({ kind, path }) => {
    // backupWal() starts over if retention overtakes it, so it would give up if every attempt were slow.
    const isSlowStep = kind === 'list' ? path === '/log/consumers' && oneIn(2) : /^\/copy.*wal$/.test(path) && oneIn(6)
    return isSlowStep ? waitForReplacedSnapshots() : delay()
  }
  let image: SimulatedFileSystem | undefined
  const cutPower = () => (image ??= disk.crash({ seed: oneIn(3) ? 0 : random.below(1000) }))
  let operationsLeft = random.below(160)
  disk.onOperation = ({ path }) => {
    if (path.startsWith('/copy') && operationsLeft-- === 0) cutPower()
  }

  const { committedIndex, durableIndex } = wal
  const copying = oneIn(2) ? wal.backup('/copy') : backupWal('/log', '/copy', { fileSystem: disk })
  const report = await copying.catch(unlessCrashed)
  const fileSystem = cutPower()
  wal.close().catch(() => undefined)

  assert.deepEqual(report?.warnings ?? [], [])
  const exists = (await fileSystem.stat('/copy')) !== undefined
  assert(exists || report === undefined, 'a finished backup is lost')
  if (!exists) await backupWal('/log', '/copy', { fileSystem })
  await backupWal('/copy', '/restored', { fileSystem })
  await assertExact('/restored', exists ? committedIndex : durableIndex, fileSystem.crash({ seed: 0 }))
}
