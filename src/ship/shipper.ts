import { randomBytes } from 'node:crypto'
import { type Channel, channel } from 'node:diagnostics_channel'
import { EventEmitter } from 'node:events'
import type { LogHistory, LogReader, RetentionHold } from '../core/backend.js'
import { WalError } from '../core/errors.js'
import type { Logger, SegmentInfo, WaitOptions } from '../core/types.js'
import { isMissing } from '../file-system/errno.js'
import { ioError } from '../file-system/io-error.js'
import { ScanFailure } from '../segments/reading/scan.js'
import { abortable } from '../util/abort.js'
import type { Clock } from '../util/clock.js'
import { emitIsolated } from '../util/emit.js'
import { whileAwaited } from '../util/keep-alive.js'
import { nextTick } from '../util/timers.js'
import { Archive } from './archive.js'
import { fenced, storeFailure } from './archive-errors.js'
import { ArchiveCatalog } from './catalog.js'
import type { LogFiles, LogView } from './log-files.js'
import { objectName } from './names.js'
import type { KeySource, Sealing } from './object-encoding.js'
import { type Look, type NextObject, ObjectMaker } from './object-maker.js'
import { ObjectMemory } from './object-memory.js'
import { assertDescends, ObjectWriter } from './object-writer.js'
import { closedLate, damagedHere, heldTooLong, otherLog, shipperClosed } from './ship-errors.js'
import type { ShipEvents, ShipStats, WalShipper } from './ship-types.js'
import { ShipWaits } from './ship-waits.js'
import type { ArchiveStore } from './store.js'
import { StoreCaller } from './store-caller.js'
import { StoreError } from './store-error.js'

export interface ShipperConfig {
  log: LogReader<unknown>
  history: Pick<LogHistory, 'epochs'>
  files: LogFiles
  store: ArchiveStore
  clock: Clock
  logger: Logger
  sealing: Sealing
  keySource: KeySource | undefined
  intervalMs: number
  maxHeldBytes: number
  retentionGraceMs: number
  objectMaxBytes: number
  requestTimeoutMs: number
}

/** A request may take a second for so many bytes, beside its time-out. */
const MIN_BYTES_PER_SECOND = 128 << 10
/** Files that do not fit together, or cannot be read, are looked at so often before they count as damaged. */
const LOCAL_ATTEMPTS = 5

type ChannelName = 'ship' | 'retry' | 'held' | 'gap' | 'retained' | 'fail'
/** Held for good, as those of the log are (log/channels.ts). */
const channels: Readonly<Record<ChannelName, Channel>> = {
  ship: channel('walrus:ship'),
  retry: channel('walrus:ship-retry'),
  held: channel('walrus:ship-held'),
  gap: channel('walrus:ship-gap'),
  retained: channel('walrus:ship-retained'),
  fail: channel('walrus:ship-fail'),
}

/**
 * Ships a log: looks at its files every `intervalMs` and stores what is new, as one object if that holds it all. One pass at a time
 * and one request to store at a time, so that objects are numbered without a gap; only the making of an object goes on beside the storing
 * of the one before. What the store refuses for good ends it; what may pass is tried again for ever, while retention waits as long as it
 * may.
 */
export class Shipper extends EventEmitter<ShipEvents> implements WalShipper {
  readonly #config: ShipperConfig
  readonly #caller: StoreCaller
  readonly #archive: Archive
  readonly #ender = new AbortController()
  readonly #waits = new ShipWaits()
  readonly #memory: ObjectMemory
  #book: ArchiveCatalog | undefined
  #writer: ObjectWriter | undefined
  #maker: ObjectMaker | undefined
  #status: WalShipper['status'] = 'shipping'
  #failure: WalError | undefined
  #passing: Promise<void> | undefined
  #again = false
  #cancelTimer: (() => void) | undefined
  #closing: Promise<void> | undefined
  #stopWatching: (() => void)[] = []
  #localFailures = 0
  /** Whether an object of this shipper's was stored: until then the last request of one that was killed may still arrive. */
  #hasStored = false
  #mayAdopt = true
  /** Last index of the gap that was told last. */
  #gapTold = 0
  /** What has been in the archive for `retentionGraceMs`, and what has not: pairs of time and index. */
  #settledIndex = 0
  #unsettled: { at: number; index: number }[] = []
  #heldBytes = 0
  /** When the last look at the log began of which everything is in the archive. */
  #wholeAt: number
  #lastError: unknown
  #objects = 0
  #bytes = 0
  #segmentBytes = 0

  constructor(config: ShipperConfig) {
    super()
    this.#config = config
    this.#wholeAt = config.clock.monotonic()
    this.#memory = new ObjectMemory(config.objectMaxBytes)
    this.#caller = new StoreCaller({
      store: config.store,
      clock: config.clock,
      signal: this.#ender.signal,
      deadlineMs: config.requestTimeoutMs,
      minBytesPerSecond: MIN_BYTES_PER_SECOND,
      onRetry: retry => this.#retrying(retry),
    })
    this.#archive = new Archive(this.#caller, config.keySource)
  }

  /**
   * Begins. Resolves once the first pass has come to an end, or a request of it is being made again: a store that is away does not keep a
   * program from starting. Rejects with what ends a shipper.
   */
  async start(): Promise<void> {
    const { log } = this.#config
    const held = new Promise<void>(resolve => this.once('retry', () => resolve()))
    const retention = log.holdRetention?.(this.#hold)
    if (retention !== undefined) this.#stopWatching.push(retention)
    const ended = () => this.#logClosed()
    log.events.once('close', ended)
    this.#stopWatching.push(() => log.events.removeListener('close', ended))
    await Promise.race([this.#pass(), held])
    if (this.#failure !== undefined) throw this.#failure
  }

  get status(): WalShipper['status'] {
    return this.#status
  }

  get shippedIndex(): number {
    return this.#book?.shippedOf(this.#config.history.epochs) ?? 0
  }

  get failure(): WalError | undefined {
    return this.#failure
  }

  async waitForShipped(index: number, { signal, ref = true }: WaitOptions = {}): Promise<void> {
    this.#assertAlive()
    signal?.throwIfAborted()
    await abortable(whileAwaited(this.#untilShipped(index), ref), signal)
  }

  async flush({ signal }: { signal?: AbortSignal } = {}): Promise<void> {
    this.#assertAlive()
    signal?.throwIfAborted()
    await abortable(whileAwaited(this.#flush()), signal)
  }

  /** An index that is not committed yet may be one that a truncation has given out anew: what the archive has under it is another entry. */
  async #untilShipped(index: number): Promise<void> {
    const { log } = this.#config
    if (index <= this.shippedIndex && index > log.committedIndex)
      await abortable(log.committed(index), this.#ender.signal)
    if (index > this.shippedIndex) await this.#waits.untilShipped(index)
  }

  readonly archive = async ({ lastIndex }: SegmentInfo): Promise<void> => {
    await this.waitForShipped(lastIndex, { ref: false })
  }

  stats(): ShipStats {
    const { log, clock } = this.#config
    const lagEntries = Math.max(0, log.durableIndex - Math.max(this.shippedIndex, log.firstIndex - 1))
    const stats: ShipStats = {
      status: this.#status,
      shippedIndex: this.shippedIndex,
      lagEntries,
      lagMs: lagEntries === 0 ? 0 : clock.monotonic() - this.#wholeAt,
      heldBytes: this.#heldBytes,
      objects: this.#objects,
      bytes: this.#bytes,
      segmentBytes: this.#segmentBytes,
      requests: { ...this.#caller.requests },
    }
    if (this.#status === 'waiting') stats.lastError = this.#lastError
    return stats
  }

  close({ timeoutMs = 10_000 }: { timeoutMs?: number } = {}): Promise<void> {
    this.#closing ??= this.#close(timeoutMs)
    return this.#closing
  }

  // ---- passes

  /** One pass after the other; whoever asks during one gets another one behind it. */
  #pass(): Promise<void> {
    if (this.#passing !== undefined) {
      this.#again = true
      return this.#passing.then(() => this.#passing)
    }
    this.#cancelTimer?.()
    const { clock, intervalMs } = this.#config
    const begunAt = clock.monotonic()
    this.#passing = this.#run().finally(() => {
      this.#passing = undefined
      if (this.#isEnded) return
      if (this.#again) void this.#pass()
      else this.#wakeIn(Math.max(intervalMs / 10, begunAt + intervalMs - clock.monotonic()))
    })
    this.#again = false
    return this.#passing
  }

  #wakeIn(delayMs: number): void {
    this.#cancelTimer = this.#config.clock.setTimer(() => void this.#pass(), delayMs)
  }

  /** Never rejects. */
  async #run(): Promise<void> {
    this.#waits.passBegins()
    try {
      await this.#ship()
      this.#localFailures = 0
      this.#waits.passDone()
    } catch (error) {
      this.#passFailed(error)
    }
  }

  /** What comes after the last look is for the next pass: of a log that is always written to none would ever end. */
  async #ship(): Promise<void> {
    const maker = this.#maker ?? (await this.#open())
    let isBusy = false
    for (let look = await maker.look(this.#book!); ; ) {
      const { next } = look
      if (next === undefined) return this.#caughtUp(look, isBusy)
      const { isFull } = next.draft
      isBusy ||= isFull
      // Where more is waiting it is made ready while this is on its way. What is to be deleted goes before.
      const ahead = isFull && next.book.deletable.length === 0 ? maker.look(next.book) : undefined
      const isStored = await this.#store(next).finally(() => ahead?.catch(() => undefined))
      if (isStored && ahead === undefined) await this.#sweep()
      if (isStored && !isFull) return this.#caughtUp(look, isBusy)
      look = await ((isStored && ahead) || maker.look(this.#book!))
    }
  }

  async #open(): Promise<ObjectMaker> {
    const { clock, sealing, files, objectMaxBytes: maxBytes } = this.#config
    const { logId } = (await files.look()).manifest
    const { logId: archived } = await this.#archive.markerOrNew(logId, clock.now())
    if (archived !== logId) throw otherLog(this.#archive.storeName, archived, logId)
    await this.#readNewest()
    this.#settledIndex = this.shippedIndex
    this.#writer = new ObjectWriter(this.#archive, sealing, {
      logId,
      writerId: randomBytes(16).toString('hex'),
      memory: this.#memory,
    })
    const onLook = (book: ArchiveCatalog, view: LogView) => {
      assertDescends(this.#archive.storeName, book, view.epochs)
      this.#tellGap(book, view)
    }
    this.#maker = new ObjectMaker({ ...this.#config, writer: this.#writer, maxBytes, memory: this.#memory, onLook })
    return this.#maker
  }

  async #readNewest(): Promise<void> {
    const newest = await this.#archive.newest()
    this.#book = new ArchiveCatalog(newest && { ...newest, sequence: newest.header.sequence })
    this.#waits.shipped(this.shippedIndex)
  }

  /** True: it is in the archive; false: another object is, and nothing that was made behind it counts. */
  async #store({ draft, sealed, view, book }: NextObject): Promise<boolean> {
    const stored = await this.#writer!.store(sealed)
    if (stored.kind === 'exists') return this.#adopt(stored.header, view)
    const { sequence, digest, firstIndex, lastIndex } = sealed.header
    if (draft.replaces) await this.#writer!.assertStored(sequence, digest)
    this.#unsettle(this.shippedIndex)
    this.#book = book
    this.#hasStored = true
    this.#status = 'shipping'
    this.#objects++
    this.#bytes += sealed.bytes.length
    this.#segmentBytes += draft.payloadBytes
    this.#unsettled.push({ at: this.#config.clock.monotonic(), index: this.shippedIndex })
    this.#settled()
    this.#publishEvent('ship', { object: sequence, bytes: sealed.bytes.length, firstIndex, lastIndex })
    this.#waits.shipped(this.shippedIndex)
    if (this.#config.store.releasesBuffer === true) this.#memory.give(sealed.bytes)
    return true
  }

  /**
   * Another shipper of this log was faster. Where this log's history has gone beyond that one's, that one is the one that will stop; and
   * what one that was killed had sent may arrive late, once. Else this one stops.
   */
  async #adopt(theirs: { epochCounter: number; epochId: string }, view: LogView): Promise<false> {
    const ours = view.epochs.at(-1)!
    const isOlder = theirs.epochCounter < ours.counter
    const isSame = theirs.epochCounter === ours.counter && theirs.epochId === ours.id
    const mayBeLate = isSame && !this.#hasStored && this.#mayAdopt
    if (!isOlder && !mayBeLate) throw fenced(this.#archive.storeName, 'the next object is one of another shipper.')
    this.#mayAdopt = isOlder
    await this.#readNewest()
    return false
  }

  /** Deletes what nothing refers to any more. What the store keeps on purpose is told once and forgotten. */
  async #sweep(): Promise<void> {
    const book = this.#book!
    const gone = new Set<number>()
    for (const sequence of book.deletable) {
      try {
        await this.#caller.delete(objectName(sequence))
      } catch (error) {
        if (!(error instanceof StoreError) || (error.kind !== 'retained' && error.kind !== 'refused')) throw error
        this.#publishEvent('retained', { object: sequence, error })
      }
      gone.add(sequence)
    }
    if (gone.size > 0) book.forgetGarbage(gone)
  }

  /** What was busy may be so again in the next interval: its memory is kept. */
  #caughtUp({ at }: Look, isBusy: boolean): void {
    if (!isBusy) this.#memory.clear()
    this.#wholeAt = at
    this.#status = 'shipping'
  }

  /** With the next object that is stored the archive has a new beginning behind what it never got. */
  #tellGap(book: ArchiveCatalog, view: LogView): void {
    const gap = book.gapBefore(view)
    if (gap === undefined || gap.lastIndex <= this.#gapTold) return
    const { logger, files } = this.#config
    logger.warn(
      { directory: files.directory, ...gap },
      'entries were removed before they were shipped; the archive goes on behind them',
    )
    this.#publishEvent('gap', gap)
    this.#gapTold = gap.lastIndex
  }

  // ---- failure

  #retrying(retry: ShipEvents['retry'][0]): void {
    const { logger, files } = this.#config
    this.#status = 'waiting'
    this.#lastError = retry.error
    logger.warn({ directory: files.directory, ...retry }, 'a request of the shipper failed and is made again')
    this.#publishEvent('retry', retry)
  }

  /** What concerns the files may pass with the next look; everything else ends the shipper. */
  #passFailed(error: unknown): void {
    if (this.#isEnded) return
    const isLocal = error instanceof ScanFailure || isMissing(error) || (error as Error)?.name === 'Inconsistent'
    if (isLocal && ++this.#localFailures < LOCAL_ATTEMPTS) return
    this.#fail(this.#asWalError(error))
  }

  #asWalError(error: unknown): WalError {
    const { directory } = this.#config.files
    if (error instanceof ScanFailure) return damagedHere(error)
    const explained = ioError(
      'shipping',
      directory,
      storeFailure(this.#archive.storeName, `shipping ${directory}`, error),
    )
    return explained instanceof WalError ? explained : new WalError('WAL_IO', String(explained), { cause: error })
  }

  #fail(error: WalError): void {
    if (this.#isEnded) return
    const { logger, files } = this.#config
    this.#failure = error
    logger.error({ directory: files.directory, error }, 'the shipper has stopped; the log goes on')
    this.#end('failed')
    this.#publishEvent('fail', { error })
    this.#waits.end(error)
  }

  #end(status: 'failed' | 'closed'): void {
    this.#status = status
    this.#cancelTimer?.()
    for (const stop of this.#stopWatching.splice(0)) stop()
    this.#ender.abort(this.#failure ?? shipperClosed(this.#config.files.directory))
  }

  // ---- retention

  readonly #hold: RetentionHold = {
    name: 'archive',
    always: true,
    heldFrom: () => (this.#isEnded ? undefined : this.#settled() + 1),
    onHeld: held => this.#held(held),
  }

  /** What lies above was taken back: what comes under the same indexes has not been in the archive yet. */
  #unsettle(shippedIndex: number): void {
    this.#settledIndex = Math.min(this.#settledIndex, shippedIndex)
    for (const shipped of this.#unsettled) shipped.index = Math.min(shipped.index, shippedIndex)
  }

  #settled(): number {
    const { clock, retentionGraceMs } = this.#config
    const before = clock.monotonic() - retentionGraceMs
    while (this.#unsettled.length > 0 && this.#unsettled[0]!.at <= before)
      this.#settledIndex = this.#unsettled.shift()!.index
    return Math.min(this.#settledIndex, this.shippedIndex)
  }

  #held({ heldBytes, maxHeldBytes }: { heldBytes: number; maxHeldBytes: number }): void {
    const most = Math.min(maxHeldBytes, this.#config.maxHeldBytes)
    this.#heldBytes = heldBytes
    this.#publishEvent('held', { heldBytes, maxHeldBytes: most })
    if (heldBytes > most)
      this.#fail(heldTooLong(this.#config.files.directory, this.shippedIndex + 1, { heldBytes, most }))
  }

  // ---- the end

  /** Its files are shipped to the end. Who has to know that closes the shipper first. */
  #logClosed(): void {
    const { logger, files } = this.#config
    const closing = this.close().catch(error => {
      logger.error({ directory: files.directory, error }, 'the log was closed, and not all of it is in the archive')
    })
    void whileAwaited(closing)
  }

  async #flush(): Promise<void> {
    const { log } = this.#config
    const target = log.committedIndex
    if (log.status === 'open') await log.durable(Math.min(target, log.lastIndex))
    const done = this.#waits.untilPassed()
    void this.#pass()
    await done
    if (target > this.shippedIndex && target <= log.durableIndex && target >= log.firstIndex)
      await this.#waits.untilShipped(target)
  }

  async #close(timeoutMs: number): Promise<void> {
    if (this.#isEnded) return this.#closed()
    let cancel: (() => void) | undefined
    const { clock, files } = this.#config
    const late = new Promise<never>((_, reject) => {
      cancel = clock.setTimer(() => reject(closedLate(files.directory, timeoutMs)), timeoutMs, { keepAlive: true })
    })
    try {
      await Promise.race([this.#flush(), late])
    } finally {
      cancel?.()
      if (!this.#isEnded) this.#end('closed')
      await this.#closed()
    }
  }

  async #closed(): Promise<void> {
    await this.#passing
    this.#waits.end(this.#failure ?? shipperClosed(this.#config.files.directory))
    this.#publishEvent('close')
  }

  get #isEnded(): boolean {
    return this.#status === 'failed' || this.#status === 'closed'
  }

  #assertAlive(): void {
    if (this.#failure !== undefined) throw this.#failure
    if (this.#isEnded) throw shipperClosed(this.#config.files.directory)
  }

  #publishEvent<K extends keyof ShipEvents>(name: K, ...payload: ShipEvents[K]): void {
    const diagnostics = channels[name as ChannelName]
    if (diagnostics?.hasSubscribers) diagnostics.publish({ ...payload[0], directory: this.#config.files.directory })
    nextTick(() => emitIsolated(this, name, payload))
  }
}
