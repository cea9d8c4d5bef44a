/*
 * An empty file in a changelog's directory tells backupWal() in another process that a store with an output is open. It
 * serves only that warning, so it is not synced, and its errors stop nothing. JetStream has no such backups.
 */
import { internalsOf } from '../../core/internals.js'
import type { FileSystem } from '../../file-system/types.js'
import { OPEN_STORE_NAME } from '../../segments/model/name.js'
import type { Changelog } from './changelog.js'

export async function setOpenMarker({ wal, isOpen }: Changelog, isSet: boolean): Promise<void> {
  const { fileSystem, logger } = internalsOf(wal)!
  const fs = fileSystem as FileSystem | undefined
  // The directory of a log that has ended may belong to another process.
  if (fs === undefined || !isOpen) return

  const path = `${wal.directory}/${OPEN_STORE_NAME}`
  try {
    if (((await fs.stat(path)) !== undefined) === isSet) return
    if (isSet) await (await fs.open(path, 'create')).close()
    else await fs.unlink(path)
  } catch (error) {
    logger?.warn({ log: wal.directory, error }, 'cannot update the marker of an open state store')
  }
}
