import { afterEach } from 'vitest'
import { openWith, type Tuning } from '../../src/api/open.js'
import { bytes, text } from '../../src/codec/encodings/encoding.js'
import { sizes } from '../../src/core/tuning.js'
import type { Encoding, Wal, WalOptions } from '../../src/core/types.js'
import type { FileSystem } from '../../src/file-system/types.js'
import { SimulatedFileSystem } from '../../src/testing/simulated.js'
import { type Clock, systemClock } from '../../src/util/clock.js'

/** Where a log lies on a simulated disk, unless a test says otherwise. */
export const directory = '/log'

/** A log of bytes, as openWal gives it where nobody says more. */
export type BytesWal = Wal<Buffer, Uint8Array | string>

/** The options of openWal, and what only a test chooses. */
export interface LogOptions extends WalOptions {
  /** On a simulated disk. */
  directory?: string
  clock?: Clock
  tuning?: Tuning
}

/** A simulated disk, or a directory of the machine. */
export type Disk = FileSystem | string

/**
 * The way tests open a log, unless its opening is what they look at: one of text where nobody says more, in `/log` on a new simulated disk,
 * on the disk given, or in a directory of the machine.
 */
export function openLog<In, Out>(
  disk: Disk | undefined,
  options: LogOptions & { encoding: Encoding<In, Out> },
): Promise<Wal<Out, In>>
export function openLog(disk?: Disk, options?: LogOptions & { encoding?: undefined }): Promise<Wal<string>>
export function openLog(
  disk: Disk = new SimulatedFileSystem(),
  logOptions: LogOptions & { encoding?: Encoding<never, unknown> | undefined } = {},
): Promise<Wal<unknown, never>> {
  const { directory: path = directory, clock = systemClock, tuning = sizes, encoding = text(), ...options } = logOptions
  const [location, where] = typeof disk === 'string' ? [disk, {}] : [path, { fileSystem: disk }]
  return openWith(location, { ...where, ...options, encoding: encoding as Encoding<never, unknown> }, clock, tuning)
}

/** As `openLog`, of bytes. */
export function openBytes(disk?: Disk, options: LogOptions = {}): Promise<BytesWal> {
  return openLog(disk, { ...options, encoding: bytes() })
}

/** `openLog` with options that all logs of a suite have. */
export function openLogWithDefaults(common: LogOptions): (disk?: Disk, options?: LogOptions) => Promise<Wal<string>> {
  return (disk, options) => openLog(disk, { ...common, ...options })
}

interface Closable {
  close(): Promise<void>
}

/** Takes a log and gives it back; see `closeAfterEach`. */
export interface CloseTracker {
  <L extends Closable>(log: L): L
  /** Closes them now. */
  closeAll(): Promise<void>
}

/**
 * Whatever is given to the function it returns is closed after the test, the last one first. To be called below the hooks that remove a
 * log's directory, for of these the last one runs first. `onError`: for suites that leave logs behind which cannot be closed in order.
 */
export function closeAfterEach(onError?: (error: unknown) => void): CloseTracker {
  const open: Closable[] = []
  const closeAll = async () => {
    for (const log of open.splice(0).reverse()) await (onError ? log.close().catch(onError) : log.close())
  }
  afterEach(closeAll)
  const track = <L extends Closable>(log: L): L => {
    open.push(log)
    return log
  }
  return Object.assign(track, { closeAll })
}
