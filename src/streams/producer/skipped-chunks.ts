import { crc32OfU32 } from '../../codec/bytes/crc32.js'
import { cursorForCopy, type LogReader } from '../../common/backend/log.js'
import type { WalError } from '../../common/errors.js'
import { entryProducer } from '../../common/keys.js'

/**
 * Recognizes the late retry of an older page, which ends before the producer's stored sequence could confirm it. The last
 * entry of each stored chunk has its sequence and checksum, so the skipped chunks can be compared with those. Only their
 * sum is kept, because an ordinary rerun skips any number of chunks.
 */
export class SkippedChunks {
  #first: bigint | undefined
  #last = 0n
  #count = 0
  #sum = 0

  /** Sequences must increase. */
  add(sequence: bigint, checksum: number | undefined): void {
    this.#first ??= sequence
    this.#last = sequence
    this.#count++
    this.#sum = addToSum(this.#sum, sequence, checksum)
  }

  /** Whether the log has exactly these chunks in their range of sequences. Reads backward, because a retry is recent. */
  async areIn(log: LogReader<unknown>, id: string): Promise<boolean> {
    await log.follower?.reachEnd?.()
    let count = 0
    let sum = 0
    const cursor = cursorForCopy(log, { reverse: true, raw: true })
    try {
      for (let entries = await cursor.next(); entries !== undefined; entries = await cursor.next()) {
        for (const entry of entries) {
          const state = entryProducer(entry)
          if (state?.id !== id || state.sequence > this.#last) continue
          count++
          sum = addToSum(sum, state.sequence, state.batchChecksum)
          if (state.sequence <= this.#first!) return count === this.#count && sum === this.#sum
        }
      }
    } catch (error) {
      // Retention has overtaken the read.
      if ((error as WalError).code !== 'WAL_TRUNCATED') throw error
    } finally {
      cursor.close()
    }
    return false
  }
}

/** Without a checksum, the result is NaN, which equals no other sum. */
function addToSum(sum: number, sequence: bigint, checksum: number | undefined): number {
  if (checksum === undefined) return Number.NaN
  return (sum + (crc32OfU32(Number(BigInt.asUintN(32, sequence)), checksum) >>> 0)) % 2 ** 52
}
