import type { WalStats } from '../../core/types.js'
import type { CommitStatistics } from '../../log/writing/statistics.js'
import type { MemoryEntries } from './memory-entries.js'

interface Standing {
  readonly firstIndex: number
  readonly lastIndex: number
  readonly committedIndex: number
  readonly pendingBytes: number
  readonly openCursors: ReadonlySet<unknown>
}

/** The figures of a log in memory. */
export function memoryStats(
  log: Standing,
  statistics: CommitStatistics,
  entries: MemoryEntries,
): Omit<WalStats, 'openTransactions' | 'consumers'> {
  return {
    ...statistics.snapshot(),
    pendingBytes: log.pendingBytes,
    pendingEntries: log.lastIndex - log.committedIndex,
    segments: entries.segmentStarts.length,
    usedBytes: entries.bytesOf(log.firstIndex, log.committedIndex),
    cursors: log.openCursors.size,
    io: 'buffered',
  }
}
