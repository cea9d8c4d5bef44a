import type { Frame } from './frame.js'
import type { Frames } from './frames.js'

/** The log that is searched. */
interface TimedLog {
  readonly firstIndex: number
  readonly frames: Frames
}

/** The lowest index up to `upTo` whose timestamp is that or later; the one behind `upTo` when there is none. */
export async function findTime(log: TimedLog, timestamp: number, upTo: number): Promise<number> {
  for (let index = await lowerBound(log, timestamp, upTo); index <= upTo; ) {
    const frame = await log.frames.holding(index)
    for (const last = Math.min(frame.lastIndex, upTo); index <= last; index++)
      if (frame.timestampOf(index) >= timestamp) return index
  }
  return upTo + 1
}

/** An index in front of which no entry has that time or a later one: where heads say that none before them has. */
async function lowerBound({ firstIndex, frames }: TimedLog, timestamp: number, upTo: number): Promise<number> {
  let low = firstIndex
  let high = upTo
  let bound = firstIndex
  while (low <= high) {
    const middle = Math.floor((low + high) / 2)
    const frame: Frame = await frames.holding(middle)
    if (frame.maxBefore >= timestamp) high = frame.firstIndex - 1
    else {
      bound = Math.max(frame.firstIndex, firstIndex)
      low = frame.lastIndex + 1
    }
  }
  return bound
}
