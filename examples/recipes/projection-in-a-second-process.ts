// An RxJS projection in a second process holds the writer's bounded log, which a follower cannot do by itself.
// After each snapshot, the projection writes that snapshot's position to a file. The writer moves its hold there.
//
// - Pass a position, and never an index. After a restore, the same index can name an entry that the view has not seen.
// - Do not let the writer load the snapshots instead. It could see one that is not fsynced yet, and delete entries
//   that the view needs again after a power loss.
// - List the hold in the writer's `holdForConsumers`, and do not use 'drop-oldest'. A follower can check neither.
// - Let `maxBytes` hold several save intervals of entries. A follower does not see a full log, so it saves no sooner.
// - Run only one copy of the projection at a time. While it is down, the log fills up and pauses.
import { readFile, rename, writeFile } from 'node:fs/promises'
import { pipeline } from 'node:stream/promises'
import { exhaustMap, firstValueFrom, interval, map } from 'rxjs'
import { followWal, json, openWal, type WalConsumer, type WalFollower } from 'walrus-wal'
import { scanLog } from 'walrus-wal/rxjs'

const LOG_DIRECTORY = 'data/takings/log'
const SNAPSHOT_DIRECTORY = 'data/takings/snapshots'
const POSITION_FILE = `${SNAPSHOT_DIRECTORY}/position`
const SAVE_INTERVAL_MS = 100
const POLL_INTERVAL_MS = 100

type Sale = { cents: number }
type View = { cents: number }

// In the projection's process

// The file needs no fsync: if a power loss leaves it old or empty, the log only keeps more entries.
async function publishPosition(position: string): Promise<void> {
  await writeFile(`${POSITION_FILE}.new`, position)
  await rename(`${POSITION_FILE}.new`, POSITION_FILE)
}

/** Returns the view and a query. The view runs while it has a subscriber, and emits each time it has caught up. */
function createProjection(follower: WalFollower<Sale>) {
  const projection = scanLog(follower, 'takings', {
    initial: (): View => ({ cents: 0 }),
    evolve: (view, sale) => ({ cents: view.cents + sale.cents }),
    directory: SNAPSHOT_DIRECTORY,
    saveIntervalMs: SAVE_INTERVAL_MS,
    moveHold: publishPosition, // scanLog() calls this once a snapshot is durable.
  })

  // The answer has every sale that the follower has seen. To include the very latest, await follower.catchUp() first.
  function totalCents(): Promise<number> {
    return firstValueFrom(projection.pipe(map(view => view.cents)))
  }

  return { totalCents, projection }
}

// In the writer's process

async function readPosition(): Promise<string | undefined> {
  try {
    return await readFile(POSITION_FILE, 'utf8')
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return undefined // The projection has not run yet.
    throw error
  }
}

/** Returns an Observable that moves the hold to each published position. Subscribe while the log is open. */
function followPosition(hold: WalConsumer<Sale>) {
  let heldPosition: string | undefined
  let reportedProblem: string | undefined

  async function moveHold(): Promise<void> {
    const position = await readPosition()
    if (position === undefined || position === heldPosition) return
    await hold.seek({ position }) // This refuses a position that a restore has removed from the log.
    heldPosition = position
    reportedProblem = undefined
  }

  // A failure must not stop the writer. The log keeps its entries, and the next poll tries again.
  function reportOnce({ message }: Error): void {
    if (message !== reportedProblem) console.error('cannot move the hold:', message)
    reportedProblem = message
  }

  return interval(POLL_INTERVAL_MS).pipe(exhaustMap(() => moveHold().catch(reportOnce)))
}

// Usage
// The writer:
const retention = { maxBytes: 64 * 1024 ** 2, holdForConsumers: ['takings'] }
const wal = await openWal(LOG_DIRECTORY, { encoding: json<Sale>(), retention })
const hold = wal.consumer('takings')
const following = followPosition(hold).subscribe()

// The projection, which belongs in the second process. An error in the view or a snapshot ends that process.
const follower = await followWal(LOG_DIRECTORY, { encoding: json<Sale>(), waitForLog: true })
const { totalCents, projection } = createProjection(follower)
const projecting = projection.subscribe()

await pipeline([{ cents: 250 }, { cents: 400 }], wal.writable())
await hold.waitForCaughtUp() // The view has saved both sales, and the writer has moved the hold.
console.log(await totalCents()) // 650 (first run)

projecting.unsubscribe()
await follower.close()
following.unsubscribe()
await wal.close()
