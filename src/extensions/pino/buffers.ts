import { dirname } from 'node:path'
import { openWith } from '../../file-log/open.js'
import { absolutePath } from '../../file-system/absolute-path.js'
import { inheritedAccess, withFileMode } from '../../file-system/file-mode.js'
import { withIoErrors } from '../../file-system/io-error.js'
import { assertNotLinked } from '../../file-system/linked-directory.js'
import { readLockOwner } from '../../file-system/lock/record.js'
import { removeFile } from '../../file-system/remove-file.js'
import { renameDirectory } from '../../file-system/rename.js'
import { syncDirectory } from '../../file-system/sync-directory.js'
import { readFile, writeFully } from '../../file-system/transfer.js'
import type { FileSystem } from '../../file-system/types.js'
import { type Logger, text, type Wal, type WalConsumer, type WalOptions } from '../../index.js'
import { LOCK_NAME, MANIFEST_NAME } from '../../segments/model/name.js'
import { closingOnError, withClosing } from '../../util/promises.js'
import type { Host } from './host.js'
import type { Reporter } from './reporter.js'

export const CONSUMER = 'http'
const CLAIM_NAME = 'pino-claim'
const MAX_CLAIM_BYTES = 1024

type OpenOptions = Pick<WalOptions, 'sync'> & { maxBytes?: number | undefined }

/**
 * The buffers on disk. Each is a log: the first is the directory itself, and the others are its subdirectories `buffer-2`,
 * `buffer-3` and so on. Each can have the subdirectory `refused`, which is a log too.
 *
 * A process that takes a buffer for its own lines writes a *claim* into it: the nonce of its lock, and the origin that it
 * sends to. Others learn from it whether the buffer has been used since they emptied it, and where its owner sends. It is
 * only a hint, so it is not synced.
 */
export class Buffers {
  readonly #directory: string
  readonly #host: Host
  readonly #reporter: Reporter
  /** The logs of refused lines that this process has renamed. */
  readonly #replaced = new Set<string>()

  constructor(directory: string, host: Host, reporter: Reporter) {
    // The application may change its working directory later.
    this.#directory = absolutePath(directory, host.fileSystem)
    this.#host = host
    this.#reporter = reporter
  }

  pathOf(number: number): string {
    return number === 1 ? this.#directory : `${this.#directory}/buffer-${number}`
  }

  async list(): Promise<string[]> {
    const names = await this.#host.fileSystem.list(this.#directory).catch(() => [])
    const numbers = names.flatMap(name => /^buffer-(\d+)$/.exec(name)?.[1] ?? []).map(Number)
    return [1, ...numbers.sort((a, b) => a - b)].map(number => this.pathOf(number))
  }

  /** Opens or creates a buffer for new lines. */
  async claim(path: string, { maxBytes, origin = '' }: { maxBytes: number; origin: string | undefined }) {
    const wal = await this.#open(path, true, { maxBytes })
    await this.#writeClaim(path, origin).catch(() => undefined)
    return wal
  }

  /** Opens a buffer only to send its lines. It has no limit, because its writer may have had a larger one. */
  adopt(path: string): Promise<Wal<string>> {
    return this.#open(path, false, {})
  }

  /** Resolves to '' if there is none. */
  readClaim(path: string): Promise<string> {
    return readFile(this.#host.fileSystem, `${path}/${CLAIM_NAME}`, MAX_CLAIM_BYTES).then(String, () => '')
  }

  /**
   * Opens the refused lines of a buffer that this process has open. If a line needs that log and it cannot be opened, it
   * becomes a buffer of its own, which is adopted or left aside like any other, and a new log takes its place.
   */
  async openRefused(path: string, createIfMissing: boolean, maxBytes?: number): Promise<Wal<string>> {
    const { fileSystem, clock } = this.#host
    const open = () => this.#open(path, createIfMissing, { maxBytes, sync: { intervalMs: 1000 } })
    try {
      return await open()
    } catch (reason) {
      // A second failure is probably about the disk, and more buffers would only litter it.
      if (!createIfMissing || Object(reason).code === 'WAL_NO_SPACE' || this.#replaced.has(path)) throw reason
      const aside = this.pathOf(Math.floor(clock.now()))
      await renameDirectory(fileSystem, path, aside).catch(() => Promise.reject(reason))
      this.#replaced.add(path)
      this.#reporter.report(`cannot open ${path}, renamed to ${aside}`, { reason })
      await syncDirectory(fileSystem, this.#directory)
      return open()
    }
  }

  /** Whoever can write the directory must not reach a log outside it. Only the directory itself may be a link. */
  async assertNotLinked(path: string): Promise<void> {
    if (path !== this.#directory)
      await withIoErrors('opening', path, () => assertNotLinked(this.#host.fileSystem, path))
  }

  /** Cheaper than an attempt to open the buffer, but also true for an ended worker whose process still runs. */
  async seemsLocked(path: string): Promise<boolean> {
    return (await this.#host.fileSystem.isLocked?.(`${path}/${LOCK_NAME}`).catch(() => undefined)) === true
  }

  /** Where the owner of a locked buffer sends. Undefined if the buffer is only adopted, or its `url` is a function. */
  async originOfOwner(path: string): Promise<string | undefined> {
    const [, nonce, origin] = /^(\w+) (\S+)\n$/.exec(await this.readClaim(path)) ?? []
    return nonce === (await this.#nonceOf(path)) ? origin : undefined
  }

  async #nonceOf(path: string): Promise<string | undefined> {
    return (await readLockOwner(this.#host.fileSystem, `${path}/${LOCK_NAME}`))?.nonce
  }

  async #writeClaim(path: string, origin: string): Promise<void> {
    const nonce = await this.#nonceOf(path).catch(() => undefined)
    const claim = nonce === undefined ? '' : `${nonce} ${origin}\n`
    const fileSystem = await this.#fileSystemFor(path)
    await removeFile(fileSystem, `${path}/${CLAIM_NAME}`)
    const file = await fileSystem.open(`${path}/${CLAIM_NAME}`, 'create')
    await withClosing(file, () => writeFully(file, Buffer.from(claim), 0))
  }

  /** What root creates in another user's log, or in a new subdirectory of it, belongs to that user. */
  async #fileSystemFor(path: string): Promise<FileSystem> {
    const { fileSystem } = this.#host
    const { permissions, user } = await inheritedAccess(fileSystem, `${path}/${MANIFEST_NAME}`)
    if (permissions === undefined && path !== this.#directory) return this.#fileSystemFor(dirname(path))
    return user === undefined ? fileSystem : withFileMode(fileSystem, permissions!, () => undefined, user)
  }

  async #open(path: string, createIfMissing: boolean, { maxBytes, sync }: OpenOptions) {
    await this.assertNotLinked(path)
    const fileSystem = await this.#fileSystemFor(path)
    const limit = maxBytes !== undefined && { maxBytes, whenFull: 'drop-oldest' as const }
    const retention = { ...limit, deleteConsumed: true, holdForConsumers: [CONSUMER] }
    const options = { encoding: text(), retention, sync, createIfMissing, fileSystem, logger: this.#createLogger() }
    const wal = (await openWith(path, options, this.#host.clock)) as Wal<string>
    wal.on('drop', ({ firstIndex, lastIndex }) => {
      const message = `${path.endsWith('/refused') ? 'log of refused lines' : 'buffer'} full, oldest lines dropped`
      this.#reporter.report(message, { lines: lastIndex - firstIndex + 1 })
    })

    // Recovery cannot tell a torn write from flushed lines that were damaged later.
    const { discardedBytes } = wal.recoveryReport
    if (discardedBytes > 0)
      this.#reporter.report('torn or corrupt last write discarded', { reason: `${discardedBytes} bytes in ${path}` })

    // A checkpoint that cannot be read makes the log as useless as any other failure to open it.
    const loadCheckpoint = async () => wal.consumer(CONSUMER)
    await closingOnError(wal, loadCheckpoint())
    return wal
  }

  /** Passes on the log's own background failures. Those of the consumer are reported by the Forwarder. */
  #createLogger(): Logger {
    const error = (fields: { consumer?: string; err?: unknown; error?: unknown }, message = 'error') => {
      if (fields.consumer === undefined) this.#reporter.report(message, { reason: fields.err ?? fields.error })
    }
    return { debug() {}, info() {}, warn() {}, error }
  }
}

export function countUnsent(wal: Wal<string>, consumer: WalConsumer<string>): number {
  return Math.max(0, wal.committedIndex - Math.max(consumer.checkpointIndex, wal.firstIndex - 1))
}

export async function closeQuietly(wal: Wal<string> | undefined): Promise<void> {
  await wal?.close().catch(() => undefined)
}
