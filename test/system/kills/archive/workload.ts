import { mkdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { openWal, text, type Wal, WalError } from 'walrus-wal'
import { restoreWal, shipWal, verifyArchive } from 'walrus-wal/ship'
import { type Context, start, type Workload } from '../driver.js'
import { type Report, writingRun } from './entry.js'
import { drillStore } from './store.js'

/**
 * Kills a shipping writer, deletes its log, restores it and continues. Everything reported as shipped must be restored,
 * including consumer checkpoints.
 */
export function archive({ root, random, store: url, atRequests }: Context): Workload {
  const location = url ?? join(root, 'archive')
  if (url === undefined) mkdirSync(location)
  const store = drillStore(location)
  const runByIndex = new Map<number, number>()
  const counts = { restores: 0, compared: 0 }
  let directory = join(root, 'log-0')
  let reported: Report | undefined

  /** Created up front, so that the conditional-write probe does not use up the kill points. */
  async function createArchive(): Promise<void> {
    await using wal = await openWal(directory, { encoding: text() })
    await (await shipWal(wal, store)).close()
  }

  async function writeAndKill(round: number): Promise<void> {
    const killPoint = [atRequests ? Math.ceil(round / 2) : 0, round % 2 === 0 ? 'before' : 'after']
    const writer = start(new URL('writer.js', import.meta.url), [directory, location, round, ...killPoint])
    const lines = await (atRequests
      ? writer.ended('SIGKILL')
      : writer.printed().then(() => writer.killAfter(random() * 400)))
    if (lines.length === 0) return
    reported = JSON.parse(lines.at(-1)!) as Report
    for (const index of runByIndex.keys()) if (index > reported.lastIndex) runByIndex.delete(index)
  }

  async function compare(wal: Wal<string>, round: number): Promise<void> {
    const shippedIndex = reported?.lastIndex ?? 0
    if (wal.lastIndex < shippedIndex)
      throw new Error(`round ${round}: the log ends with ${wal.lastIndex}, and ${shippedIndex} was reported as shipped`)
    let index = wal.firstIndex
    for await (const entry of wal.replay()) {
      const run = writingRun(entry.data, entry.index)
      const before = runByIndex.get(entry.index)
      if (entry.index !== index++ || run === undefined || run > round)
        throw new Error(`round ${round}: entry ${entry.index} is wrong`)
      if (before !== undefined && run < before)
        throw new Error(`round ${round}: entry ${entry.index} is of run ${run}, not ${before}`)
      runByIndex.set(entry.index, run)
      counts.compared++
    }
    for (const { checkpointIndex } of wal.consumers()) {
      if (reported !== undefined && checkpointIndex < reported.consumer)
        throw new Error(`round ${round}: the consumer is at ${checkpointIndex}, and was at ${reported.consumer}`)
    }
  }

  return {
    async round(round) {
      if (atRequests && round === 1) await createArchive()
      await writeAndKill(round)
      const restored = join(root, `log-${round}`)
      try {
        await restoreWal(store, restored)
      } catch (error) {
        if (error instanceof WalError && error.code === 'WAL_NOT_FOUND' && reported === undefined) return
        throw error
      }
      counts.restores++
      await using wal = await openWal(restored, { encoding: text() })
      await compare(wal, round)
      rmSync(directory, { recursive: true, force: true })
      directory = restored
    },

    async finish() {
      const { ok, objects, findings } = await verifyArchive(store, { full: true })
      if (!ok) throw new Error(`the archive is corrupt: ${findings[0]?.message}`)
      return `${counts.restores} verified restores, ${counts.compared} entries compared, ${objects} objects`
    },
  }
}
