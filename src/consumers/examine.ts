import type { Finding } from '../core/types.js'
import type { FileSystem } from '../file-system/types.js'
import { ofAnotherLog } from './checkpoint.js'
import { listConsumers } from './checkpoint-directory.js'
import { readCheckpoint } from './checkpoint-file.js'

/** What is wrong with the stored positions of a log's consumers: a consumer with such a one rejects until `seek()`. */
export async function examineCheckpoints(fs: FileSystem, directory: string, logId: string): Promise<Finding[]> {
  const names = await listConsumers(fs, directory)
  return names.sort().flatMap(name => findingOf(fs, `${directory}/${name}`, logId))
}

function findingOf(fs: FileSystem, path: string, logId: string): Finding[] {
  const message = problemOf(fs, path, logId)
  return message === undefined ? [] : [{ kind: 'checkpoint', segment: path, message }]
}

function problemOf(fs: FileSystem, path: string, logId: string): string | undefined {
  try {
    const found = readCheckpoint(fs, path)
    if (found.kind === 'unusable') return found.error.message
    return found.kind === 'ok' && found.logId !== logId ? ofAnotherLog(path).message : undefined
  } catch (error) {
    // No regular file, or one that cannot be read.
    return (error as Error).message
  }
}
