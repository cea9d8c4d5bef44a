import { walRules } from '../../common/options.js'
import type { Encoding, NoEncoding } from '../../common/types/entries.js'
import type { Wal } from '../../common/types/log.js'
import type { WalOptions } from '../../common/types/opening.js'
import { checkArgument, checkOptions, oneOf } from '../../common/validate.js'
import { openWith } from '../../file-backend/open.js'
import { systemClock } from '../../util/clock.js'
import { DiskSwitch, type MemoryDisk } from './disk-switch.js'
import { SimulatedFileSystem } from './simulated.js'

const DIRECTORY = '/memory'
const OPERATIONS_PER_WRITEBACK = 256

/**
 * Holds the files of an in-memory log. Pass the same instance to {@link openMemoryWal} again to reopen the log.
 * @experimental
 */
export class MemoryStorage {
  /** Pass this as the `fileSystem` option, with `wal.directory`, to use `followWal()` or `verifyWal()` on the log. */
  readonly fileSystem: SimulatedFileSystem = new SimulatedFileSystem()

  constructor() {
    // The simulation records every unsynced write so that a crash can tear it, and the log never fsyncs its watermark
    // file. Periodic writeback, as a kernel does it, keeps that record from growing.
    this.fileSystem.onOperation = ({ number }) => {
      if (number % OPERATIONS_PER_WRITEBACK === 0) this.fileSystem.syncAll()
    }
  }
}

/** The options of `openWal()`, except those that need a real file system. `reserveBytes` defaults to 0. */
export interface MemoryWalOptions extends Omit<WalOptions, 'fileSystem' | 'fileMode' | 'blocking'> {
  /** Keeps entries and consumer checkpoints after `close()`. By default each call creates an empty log. */
  storage?: MemoryStorage | undefined
}

/** An in-memory log with fault injection. */
export interface MemoryWal<Out, In = Out> extends Wal<Out, In> {
  /** Sets the outcome of segment writes until the next call or `close()`. The initial state is `'ok'`. */
  setDisk(disk: MemoryDisk): void
}

/**
 * Opens a log for unit tests. It is the engine of `openWal()` on a {@link SimulatedFileSystem}, so it behaves the same
 * but never touches the disk. Paths passed to it, such as the target of `backup()`, refer to that file system.
 *
 * @throws `WAL_INVALID_OPTION`; with `storage`, also `WAL_LOCKED` if the log is already open and `WAL_MISMATCH` if it
 * was created with another encoding or format.
 * @experimental
 * @example
 * const wal = await openMemoryWal({ encoding: json() })
 * await wal.append({ item: 'tea' })
 */
export function openMemoryWal<Out, In = Out>(
  options: MemoryWalOptions & { encoding: Encoding<In, Out> },
): Promise<MemoryWal<Out, In>>
export function openMemoryWal(options?: MemoryWalOptions & NoEncoding): Promise<MemoryWal<Buffer, Uint8Array | string>>
export async function openMemoryWal(
  options: MemoryWalOptions & { encoding?: Encoding<never, unknown> } = {},
): Promise<MemoryWal<unknown, never>> {
  const { fileSystem: _fileSystem, fileMode: _fileMode, blocking: _blocking, ...rules } = walRules
  checkOptions('openMemoryWal()', options, {
    ...rules,
    storage: { must: 'be a MemoryStorage', isType: value => value instanceof MemoryStorage },
  })
  const { storage: { fileSystem } = new MemoryStorage(), reserveBytes = 0, ...walOptions } = options
  const wal = await openWith(DIRECTORY, { ...walOptions, reserveBytes, fileSystem }, systemClock)

  let disk: DiskSwitch | undefined = new DiskSwitch(fileSystem)
  const close = wal.close.bind(wal)
  const detach = () => {
    disk?.set('ok')
    // The storage may now belong to another log, which a late setDisk() must not affect.
    disk = undefined
  }
  return Object.assign(wal, {
    // The 'close' event would be too late for a caller that reopens the log as soon as this promise resolves.
    close() {
      const closed = close()
      closed.then(detach, detach)
      return closed
    },
    setDisk(state: MemoryDisk) {
      checkArgument('setDisk()', 'disk', state, oneOf('ok', 'held', 'full', 'broken'))
      disk?.set(state)
    },
  })
}
