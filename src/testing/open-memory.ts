import { WalImpl } from '../api/wal.js'
import { bytes } from '../codec/encodings/encoding.js'
import { Consumers } from '../consumers/consumers.js'
import { logClosed } from '../core/errors.js'
import { resolveOptions, walRules } from '../core/options.js'
import type { Encoding, VerifyReport, Wal, WalOptions } from '../core/types.js'
import { checkOptions } from '../core/validate.js'
import { type Clock, systemClock } from '../util/clock.js'
import { MemoryLog } from './memory/memory-log.js'
import type { MemoryDisk, MemoryLogOptions } from './memory/memory-options.js'
import { MemoryStorage } from './memory/memory-storage.js'

/** What `openMemoryWal` takes. What a log in a directory takes beside these has no meaning in memory and is refused. */
export interface MemoryWalOptions
  extends Pick<WalOptions, 'highWaterMark' | 'maxEntryBytes' | 'maxBatchBytes' | 'startIndex' | 'transaction'> {
  /** Where its entries and checkpoints stay when it is closed. Default: nowhere. */
  storage?: MemoryStorage | undefined
}

/** A `Wal` in memory, whose disk does what a test wants. */
export interface MemoryWal<Out, In = Out> extends Wal<Out, In> {
  /** What becomes of commits from now on; `'ok'` at first. `'full'` pauses the log at its next commit, `'broken'` fails it. */
  setDisk(disk: MemoryDisk): void
}

const memoryRules = {
  encoding: walRules.encoding,
  highWaterMark: walRules.highWaterMark,
  maxEntryBytes: walRules.maxEntryBytes,
  maxBatchBytes: walRules.maxBatchBytes,
  startIndex: walRules.startIndex,
  transaction: walRules.transaction,
  storage: { must: 'be a MemoryStorage', isType: (value: unknown) => value instanceof MemoryStorage },
}

/**
 * The whole `Wal` contract in memory, for unit tests: no directory, no lock, ready at once. What it commits is `durableIndex` at once
 * too, and nothing of it outlives the process. `backup()` is WAL_UNSUPPORTED: there are no files.
 *
 * Throws WAL_INVALID_OPTION; with `storage` also WAL_LOCKED (another log is open on it) and WAL_MISMATCH (another encoding).
 */
export function openMemoryWal<In, Out>(options: MemoryWalOptions & { encoding: Encoding<In, Out> }): MemoryWal<Out, In>
export function openMemoryWal(
  options?: MemoryWalOptions & { encoding?: undefined },
): MemoryWal<Buffer, Uint8Array | string>
export function openMemoryWal(
  options: MemoryWalOptions & { encoding?: Encoding<never, unknown> | undefined } = {},
): MemoryWal<unknown, never> {
  return openMemory(options, systemClock)
}

/** As `openMemoryWal`, with the clock given. */
export function openMemory(
  options: MemoryWalOptions & { encoding?: Encoding<never, unknown> | undefined },
  clock: Clock,
): MemoryWal<unknown, never> {
  checkOptions('openMemoryWal()', options, memoryRules)
  const { storage, ...given } = options
  const resolved = resolveOptions<never, unknown>(given, bytes() as Encoding<never, unknown>)
  const { encoding, highWaterMark, maxEntryBytes, maxBatchBytes, startIndex, transaction } = resolved
  const parts: MemoryLogOptions<unknown, never> = { encoding, highWaterMark, maxEntryBytes, maxBatchBytes, startIndex }
  if (storage !== undefined) parts.storage = storage
  const kept = storage ?? new MemoryStorage()
  let log: MemoryLog<unknown, never> | undefined
  const wal = new WalImpl<unknown, never>({
    recoveryReport: { clean: true, discardedBytes: 0, copiedEntries: 0, removedFiles: [], durationMs: 0 },
    transaction: { ...transaction, maxBatchBytes },
    createLog: events => {
      const release = (): Promise<void> => consumers.end()
      const made = new MemoryLog<unknown, never>({ ...parts, storage: kept, clock, events, release })
      const consumers = new Consumers({
        log: made,
        history: made,
        clock,
        store: kept.checkpoints,
        storeIn: undefined,
      })
      log = made
      return { log: made, verify: async () => verified(made), consumers }
    },
  })
  const opened = wal as unknown as MemoryWal<unknown, never>
  opened.setDisk = disk => log!.setDisk(disk)
  return opened
}

/** Memory does not rot: what there is is whole. */
function verified(log: MemoryLog<unknown, never>): VerifyReport {
  if (log.isClosed) throw logClosed(log.name)
  const segments = log.segmentInfos()
  return {
    ok: true,
    entries: log.committedIndex - log.firstIndex + 1,
    bytes: segments.reduce((sum, segment) => sum + segment.bytes, 0),
    segments,
    findings: [],
    throughPageCache: false,
    durationMs: 0,
  }
}
