import { logClosed } from '../../common/errors.js'
import { viewHoldName } from '../../common/hold-kind.js'
import { internalsOf, localLogRule } from '../../common/internals.js'
import { defaultLogger } from '../../common/logger.js'
import { isListed } from '../../common/options.js'
import { isWorking } from '../../common/status.js'
import type { WalBase } from '../../common/types/log.js'
import { checkArgument, invalidOption } from '../../common/validate.js'
import { viewDirectory } from '../../segments/snapshots/snapshot-folder.js'
import { storeOfView } from '../snapshots/store.js'
import { claimName, nameRule } from './options.js'

/**
 * Deletes the snapshots and the hold of a `scanLog()` view. **They may be the only record of deleted entries.** It does
 * nothing if there is no such view, so call it at every start. That also completes a call that a crash has interrupted.
 *
 * Call it after your calls of `scanLog()`, so that it can refuse a view that the program still has. For a later program,
 * the name counts as new. To retire a view of `readModel()` or `project()`, call `wal.deleteConsumer()` instead.
 *
 * It does not reach a follower's view of that name, backups or the archive.
 *
 * @throws `WAL_INVALID_OPTION` on a follower, or if `retention.holdForConsumers` or a `scanLog()` still has the name.
 * `WAL_CLOSED`, `WAL_IO`, or the failure of the log.
 */
export async function deleteView<T>(wal: WalBase<T>, name: string): Promise<void> {
  checkArgument('deleteView()', 'wal', wal, localLogRule)
  checkArgument('deleteView()', 'name', name, nameRule)
  const { log, consumers, guardedFileSystem, logger = defaultLogger } = internalsOf(wal)!
  if (log.follower !== undefined) throw invalidOption('deleteView() needs the writer of the log, and not a follower')
  if (isListed(consumers.retention, name))
    throw invalidOption(
      `deleteView() has not deleted '${name}', because retention.holdForConsumers lists it. Only if the view is retired, remove it from that list`,
    )
  claimName(wal, name, 'deleteView()')
  if (!isWorking(log)) throw log.failure ?? logClosed(log.name)

  // The snapshots go before the hold. After a crash, the view is either exact or refused.
  const clearing = storeOfView(viewDirectory(log.name, name), { fileSystem: guardedFileSystem }).clear(wal)
  consumers.viewShutdown.endAfter(clearing)
  await clearing
  const hold = viewHoldName(name)
  const existing = consumers.ownInfos()
  if (existing.some(consumer => consumer.name === hold)) return consumers.deleteHold(hold)

  // This is no error, because a view that has moved from scanLog() to a database can keep its name.
  if (!existing.some(consumer => consumer.name === name)) return
  const error = `It deletes only views of scanLog(). The consumer '${name}' still holds its entries. If it belongs to a retired view in a database, see walrus-wal/docs/guides/sqlite.md#rebuilding-a-view or walrus-wal/docs/guides/postgres.md#rebuilding-a-view`
  logger.warn({ log: log.name, consumer: name, error }, 'deleteView() has left a consumer of that name')
}
