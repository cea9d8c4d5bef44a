// Reads the files of a view without the product's code, so that the oracles do not share its faults.
import { deserialize } from 'node:v8'
import { crc32 } from 'node:zlib'
import type { SimulatedFileSystem } from '../../../../src/extensions/testing/index.js'
import type { Wal } from '../../../../src/index.js'
import type { Payload, State } from './history.js'
import type { ViewPlan } from './plan.js'

export const LOG = '/log'
export const FOLLOWER_VIEWS = '/views'
const CRC_OFFSET = 12
const LENGTH_OFFSET = 16
const METADATA_OFFSET = 20

export interface SnapshotFile {
  path: string
  index: number
}

export interface StoredSnapshot extends SnapshotFile {
  position: string
  revision: number
  state: State
}

export function folderOf({ name, isOnFollower }: ViewPlan, log = LOG): string {
  return isOnFollower ? `${FOLLOWER_VIEWS}/${name}` : `${log}/snapshots/${name}`
}

export function holdOf({ name, isOnFollower }: ViewPlan): string {
  return isOnFollower ? name : `walrus.view.${name}`
}

export function list(fileSystem: SimulatedFileSystem, directory: string): string[] {
  try {
    return fileSystem.listSync(directory).sort()
  } catch (error) {
    if (Object(error).code !== 'ENOENT') throw error
    return []
  }
}

/** Whether the log has any trace of the view. */
export function hasRun(fileSystem: SimulatedFileSystem, writer: Wal<Payload>, view: ViewPlan): boolean {
  const hasHold = writer.consumers().some(({ name, checkpointIndex }) => name === holdOf(view) && checkpointIndex > 0)
  return hasHold || snapshotFiles(fileSystem, folderOf(view)).length > 0
}

/** Oldest first. */
export function snapshotFiles(fileSystem: SimulatedFileSystem, folder: string): SnapshotFile[] {
  return list(fileSystem, folder)
    .filter(name => name.endsWith('.snapshot'))
    .map(name => ({ path: `${folder}/${name}`, index: Number.parseInt(name, 10) }))
}

/** Oldest first, without the damaged ones. */
export function readSnapshots(fileSystem: SimulatedFileSystem, folder: string): StoredSnapshot[] {
  return snapshotFiles(fileSystem, folder).flatMap(file => {
    const bytes = fileSystem.contents(file.path)
    if (bytes.length < METADATA_OFFSET || bytes.readUInt32LE(CRC_OFFSET) !== crc32(bytes.subarray(LENGTH_OFFSET)))
      return []
    const end = METADATA_OFFSET + bytes.readUInt32LE(LENGTH_OFFSET)
    const { position, revision } = JSON.parse(bytes.toString('utf8', METADATA_OFFSET, end))
    return { ...file, position, revision, state: deserialize(bytes.subarray(end)) }
  })
}
