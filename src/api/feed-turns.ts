import { monotonic, nextTurn } from '../util/timers.js'

/** The chunks that all feeds together may read before the rest of the process gets its share. */
const CHUNKS_PER_ROUND = 16
/** That share is a turn of the event loop for each chunk, and one more for this many entries. An idle turn costs little. */
const ENTRIES_PER_TURN = 8
/** Long turns count several times, or a busy process would starve its feeds. */
const TURN_MS = 0.25

const waiting: (() => void)[] = []
let chunksLeft = CHUNKS_PER_ROUND
let owedTurns = 0
let openFeeds = 0

export function countFeeds(change: 1 | -1): void {
  openFeeds += change
}

/**
 * Resolves when a feed, whose last chunk had `entries`, may read the next one. Node.js accepts one connection in each
 * turn of the event loop, so feeds that worked in every turn would lock out the writers. A feed that has waited gets
 * more at once.
 */
export function feedTurn(entries: number): Promise<void> | undefined {
  owedTurns += 1 + entries / ENTRIES_PER_TURN
  if (chunksLeft-- > 0) return undefined
  return new Promise(resolve => {
    if (waiting.push(resolve) === 1) void runRounds()
  })
}

async function runRounds(): Promise<void> {
  while (waiting.length > 0) {
    const startedAt = monotonic()
    let turns = 0
    // A few feeds hardly rest, so that they keep up with a bulk load.
    do await nextTurn()
    while (Math.max(++turns, (monotonic() - startedAt) / TURN_MS) < Math.min(owedTurns, openFeeds))
    owedTurns = 0

    const admitted = waiting.splice(0, CHUNKS_PER_ROUND)
    chunksLeft = CHUNKS_PER_ROUND - admitted.length
    for (const admit of admitted) admit()
  }
}
