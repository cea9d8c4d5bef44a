import type { Clock } from '../../util/clock.js'
import type { CheckpointWriter } from './checkpoint-writer.js'

/** A check reads only the store's cache, unless that shows a change. */
const INTERVAL_MS = 1000

/**
 * Calls `onConflict` once another process has moved or deleted a checkpoint in a shared store. A consumer that is idle or
 * retrying stores no checkpoint, so no write would tell it, and the entries of a rewind could fill the log for good.
 * Returns a function that ends the watch.
 */
export function watchForConflict(
  writer: CheckpointWriter,
  clock: Clock,
  onConflict: (error: unknown) => void,
): () => void {
  let isWatching = true
  let cancelTimer = clock.setTimer(check, INTERVAL_MS)

  async function check(): Promise<void> {
    const conflict = await writer.findConflict()
    if (!isWatching) return
    if (conflict === undefined) cancelTimer = clock.setTimer(check, INTERVAL_MS)
    else onConflict(conflict)
  }

  return () => {
    isWatching = false
    cancelTimer()
  }
}
