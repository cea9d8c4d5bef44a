import type { LogEpoch, Position } from '../core/backend.js'
import type { WalError } from '../core/errors.js'
import type { RepairedConsumer } from '../core/types.js'
import { readFully, writeFully } from '../file-system/transfer.js'
import type { FileSystem } from '../file-system/types.js'
import { ofAnotherLog } from './checkpoint.js'
import { listConsumers } from './checkpoint-directory.js'
import { CheckpointFile, makeDirectory, readCheckpoint } from './checkpoint-file.js'
import { lossAt, lostAfter, positionAt } from './position.js'

/** A log that was repaired, and what of the damaged one tells the places of its consumers. */
export interface Carried {
  fs: FileSystem
  /** Where the checkpoints of the damaged log lie. */
  directory: string
  logId: string
  /** Those of the damaged log, oldest first. */
  epochs: readonly LogEpoch[]
  /** Last index of the repaired one. */
  lastIndex: number
}

/** What becomes of a consumer. Without a position its checkpoint goes as it is: one that cannot be used must not look as if it had never run. */
interface Place {
  report: RepairedConsumer
  position: Position | undefined
}

/** Where the consumers of a damaged log go on in the repaired one. */
export async function planCheckpointCopy(carried: Carried): Promise<Place[]> {
  const names = await listConsumers(carried.fs, carried.directory)
  return names.sort().map(name => placeOf(name, carried))
}

function placeOf(name: string, { fs, directory, logId, epochs, lastIndex }: Carried): Place {
  const path = `${directory}/${name}`
  const found = readCheckpoint(fs, path)
  if (found.kind !== 'ok') return unusable(name, found.kind === 'unusable' ? found.error : undefined)
  if (found.logId !== logId) return unusable(name, ofAnotherLog(path))
  const { position } = found
  const { index: checkpointIndex } = position
  const loss = lossAt(position, epochs)
  if (loss !== undefined)
    return { report: { name, checkpointIndex, repairedIndex: checkpointIndex, error: lostAfter(name, loss) }, position }
  const index = Math.min(checkpointIndex, lastIndex)
  return { report: { name, checkpointIndex, repairedIndex: index }, position: { ...position, index } }
}

function unusable(name: string, error: WalError | undefined): Place {
  return { report: { name, ...(error && { error }) }, position: undefined }
}

/** Stores them in the repaired log, whose entries are of these epochs. */
export async function storeCheckpoints(
  places: readonly Place[],
  { fs, directory }: Pick<Carried, 'fs' | 'directory'>,
  target: { directory: string; logId: string; epochs: readonly LogEpoch[] },
): Promise<void> {
  for (const { report, position } of places) {
    const [from, to] = [`${directory}/${report.name}`, `${target.directory}/${report.name}`]
    if (position === undefined) {
      await makeDirectory(fs, target.directory)
      await copyFile(fs, from, to)
      continue
    }
    const file = new CheckpointFile(fs, to, { logId: target.logId, replace: false })
    // A loss that had been told before stays one.
    await file.store(report.error === undefined ? positionAt(position.index, target.epochs) : position)
    await file.close()
  }
  if (places.length > 0) await fs.syncDirectory(target.directory)
}

async function copyFile(fs: FileSystem, from: string, to: string): Promise<void> {
  const source = await fs.open(from, 'read')
  try {
    const bytes = Buffer.alloc(await source.size())
    await readFully(source, bytes, bytes.length, 0)
    const copy = await fs.open(to, 'create')
    await writeFully(copy, bytes, 0)
    await copy.sync()
    await copy.close()
  } finally {
    await source.close()
  }
}
