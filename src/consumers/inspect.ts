import type { ConsumerInfo, SegmentInfo } from '../core/types.js'
import type { FileSystem } from '../file-system/types.js'
import { listConsumers } from './checkpoint-directory.js'
import { readCheckpoint } from './checkpoint-file.js'

/** How far the consumers of a log have come that is not open here. Whether somebody reads under a name cannot be seen from outside. */
export async function inspectConsumers(
  fs: FileSystem,
  directory: string,
  log: { firstIndex: number; lastIndex: number; segments: readonly SegmentInfo[] },
): Promise<ConsumerInfo[]> {
  const names = await listConsumers(fs, directory)
  return names.sort().map(name => {
    const found = readCheckpoint(fs, `${directory}/${name}`)
    const checkpointIndex = found.kind === 'ok' ? found.position.index : 0
    const processed = Math.max(checkpointIndex, log.firstIndex - 1)
    const heldBytes = log.segments.reduce((sum, { lastIndex, bytes }) => sum + (lastIndex > processed ? bytes : 0), 0)
    const lagEntries = Math.max(0, log.lastIndex - processed)
    const info = { name, checkpointIndex, lagEntries, heldBytes, active: false }
    return found.kind === 'unusable' ? { ...info, state: 'stopped', error: found.error } : { ...info, state: 'idle' }
  })
}
