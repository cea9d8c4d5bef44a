import { once } from 'node:events'
import { resolve } from 'node:path'
import type { FileSystem } from '../../common/backend/file-system.js'
import { CORRUPTION_RUNBOOK } from '../../common/corruption.js'
import { WalError, type WalErrorCode } from '../../common/errors.js'
import type { WalFollower } from '../../common/types/log.js'
import { VIEW_RECOVERY } from '../../common/view-advice.js'
import { assertNoneHidden } from '../../engine/errors.js'
import { Archive } from '../../extensions/ship/archive/archive.js'
import { checkEnd, mendLog } from '../../extensions/ship/shipping/mended-log.js'
import { type StartedShipper, startShipper } from '../../extensions/ship/shipping/ship-wal.js'
import { StandIns } from '../../extensions/ship/shipping/stand-ins.js'
import type { ArchiveStore } from '../../extensions/ship/stores/store.js'
import { LONGEST_ATTEMPT, wrapStoreError } from '../../extensions/ship/stores/store-client.js'
import type { ShipOptions, ShipStats } from '../../extensions/ship/types.js'
import { ioError, withIoErrors } from '../../file-system/io-error.js'
import { privilegedFileSystem } from '../../file-system/root.js'
import { BadBlocks, isEio } from '../../integrity/bad-blocks.js'
import { viewLabel } from '../../segments/snapshots/snapshot-folder.js'
import { abortable } from '../../util/abort.js'
import { bytesText } from '../../util/byte-size.js'
import { systemClock } from '../../util/clock.js'
import { keepAliveUntil } from '../../util/keep-alive.js'
import { withClosing } from '../../util/promises.js'
import { logger, openReader } from '../support/open.js'
import { archiveAge, byteCount, duration, oneOf, wholeNumber } from '../support/parse.js'
import { note } from '../support/print.js'
import { type Context, Exit, UsageError } from '../support/run.js'
import { openStore, readKey, rejectFlags, type StoreOptions } from '../support/store.js'
import { plural } from '../support/text.js'

interface Options extends StoreOptions {
  once?: boolean
  timeout?: string
  takeOver?: boolean
  rollback?: boolean
  hold?: boolean
  maxAge?: string
  refresh?: string
  interval?: string
  compression?: string
  keyId?: string
  objectMaxBytes?: string
}

export async function run(
  [directory, location]: [string, string],
  options: Options,
  { signal }: Context,
): Promise<void> {
  if (options.once) rejectFlags(options, ['interval'], 'cannot be combined with --once')
  else rejectFlags(options, ['timeout'], 'requires --once')
  if (!options.takeOver) rejectFlags(options, ['rollback'], 'requires --take-over')
  const key = await readKey(options)
  if (key === undefined) rejectFlags(options, ['keyId'], 'requires --key-file')
  else if (options.keyFile!.length > 1 && options.keyId === undefined)
    throw new UsageError('With several keys, pass --key-id with a name for the last one that no other key has had')
  const timeoutMs = options.once ? (duration('--timeout', options.timeout) ?? 20_000) : Infinity
  const shipOptions = {
    logger,
    takeOver: options.takeOver,
    rollback: options.rollback,
    hold: options.hold,
    retention: {
      maxAgeMs: archiveAge('--max-age', options.maxAge),
      refreshMs: archiveAge('--refresh', options.refresh),
    },
    intervalMs: wholeNumber('--interval', options.interval),
    objectMaxBytes: byteCount('--object-max-bytes', options.objectMaxBytes),
    compression: oneOf('--compression', options.compression, ['none', 'auto', 'zstd', 'brotli'] as const),
    encryption: key && { keyId: options.keyId ?? 'default', key },
  }
  const job = { directory, store: openStore(location, options), options: shipOptions, timeoutMs, signal }
  await (options.once ? shipOnce(job) : shipUntilStopped(job))
}

interface Job {
  directory: string
  store: ArchiveStore
  options: ShipOptions
  timeoutMs: number
  signal: AbortSignal
}

async function shipUntilStopped(job: Job): Promise<void> {
  const { directory, store, signal } = job
  const outcome = await withShipper(job, privilegedFileSystem(), async shipper => {
    note(`Shipping ${directory} to ${store.name} (shipped index ${shipper.shippedIndex})`)
    if (!signal.aborted && shipper.failure === undefined)
      await keepAliveUntil(Promise.race([once(signal, 'abort'), once(shipper, 'fail')]))
    await closeDespiteLoss(shipper)
  })
  report(job, outcome)
  if (outcome.loss !== undefined) throw new Exit(3)
}

/** A gap is reported with the `Outcome`. */
async function closeDespiteLoss(shipper: StartedShipper, timeoutMs?: number): Promise<void> {
  await shipper.close({ timeoutMs }).catch(error => {
    if (error !== shipper.loss) throw error
  })
}

/** Damage that the archive already has does not keep the rest from being shipped. See mended-log.ts. */
async function shipOnce(job: Job): Promise<void> {
  const { directory, store, options, signal } = job
  const path = resolve(directory)
  // No number of bad blocks is too many here, because nothing is given up for them.
  const badBlocks = new BadBlocks(privilegedFileSystem(), path, Infinity)
  const log = { badBlocks, directory: path, signal }
  const standIns = new StandIns(badBlocks.fs, path)
  const shipFrom = (fs: FileSystem, options: ShipOptions) =>
    withShipper({ ...job, options: { ...options, logger: withoutDamage } }, fs, async (shipper, wal, stop) => {
      await shipper.flush({ signal })
      abortOnEndlessRetry(shipper, job, stop)
      await abortable(closeDespiteLoss(shipper, Infinity), signal)
      // close() resolves even if its maintenance was interrupted. The timer may also expire later, which is harmless.
      const interruption: unknown = stop.signal.reason
      // Without --max-age, maintenance only saves space, and must not hold up an operator who is about to restore.
      const problems =
        options.retention?.maxAgeMs === undefined
          ? []
          : shipper.problems().filter(text => text !== shipper.loss?.message)
      await checkEnd(log, fs, wal.segments().at(-1)!.path, { name: store.name, lastIndex: shipper.shippedIndex })
      return interruption ?? (problems.length > 0 ? new WalError('WAL_IO', problems.join(' ')) : undefined)
    })

  const shipPastDamage = async (error: unknown): Promise<Outcome> => {
    await withIoErrors('shipping', path, () => badBlocks.confirm())
    if (!mayBeDamage(error)) throw error
    const isMended = await mendLog(log, standIns, () => openArchive(job)).catch(cause => {
      signal.throwIfAborted()
      throw ioError('shipping', path, wrapStoreError(store, cause))
    })
    if (!isMended) throw error

    const rest = await shipFrom(standIns.fs, {
      ...options,
      // Only a log that continues the archive may borrow its bytes. A diverged copy would get another history's entries.
      takeOver: false,
      rollback: false,
      // A refresh would upload the archive's own bytes as new, with the entries that were erased since.
      retention: { maxAgeMs: options.retention?.maxAgeMs },
    }).catch(cause => {
      if (!(cause instanceof WalError) || cause.code !== 'WAL_FENCED') throw cause
      const message = `${directory} is damaged, and does not continue the archive ${store.name}. It is an older or diverged copy, or another shipper has claimed the archive. A damaged log cannot take an archive over. See ${CORRUPTION_RUNBOOK}`
      throw new WalError('WAL_FENCED', message, { cause })
    })
    note(`${directory} is damaged, but the archive has the damaged parts. Restore it now. See ${CORRUPTION_RUNBOOK}`)
    return options.retention?.refreshMs === undefined ? rest : { ...rest, error }
  }

  const outcome = await withClosing(standIns, () => shipFrom(badBlocks.fs, options).catch(shipPastDamage))
  report(job, outcome)
  const advice = `Run "walrus-wal verify" on the log, and see ${VIEW_RECOVERY}`
  for (const view of outcome.unarchivedViews)
    note(`Warning: the entries are shipped, but ${viewLabel(view)} is not. ${advice}`)
  if (outcome.unarchivedViews.length > 0 || outcome.loss !== undefined) throw new Exit(3)
}

function openArchive({ store, options, timeoutMs, signal }: Job): Archive {
  const { keyId, key } = options.encryption ?? {}
  const stop = new AbortController()
  return new Archive(abortOnStall(store, timeoutMs, stop), {
    keyId,
    encryptionKey: key,
    clock: systemClock,
    signal: AbortSignal.any([signal, stop.signal]),
  })
}

/** A log whose last shipped commit is damaged looks like another copy, and one without its manifest like no log. */
const DAMAGE_CODES: readonly WalErrorCode[] = ['WAL_CORRUPT', 'WAL_FENCED', 'WAL_NOT_FOUND']

function mayBeDamage(error: unknown): boolean {
  return error instanceof WalError && (DAMAGE_CODES.includes(error.code) || isEio(error.cause))
}

/** Such an error is printed at the end, unless the archive makes up for the damage. */
const withoutDamage = {
  ...logger,
  error: (fields: { error?: unknown }, message?: string) => mayBeDamage(fields.error) || logger.error(fields, message),
}

interface Outcome {
  stats: ShipStats
  wal: WalFollower<Buffer>
  unarchivedViews: string[]
  loss: WalError | undefined
  /** What is left undone although the entries are shipped. */
  error: unknown
}

/** Runs `work`, which must close the shipper. It may resolve to an error for the `Outcome`. */
async function withShipper(
  { directory, store, options, timeoutMs, signal }: Job,
  fs: FileSystem,
  work: (shipper: StartedShipper, wal: WalFollower<Buffer>, stop: AbortController) => Promise<unknown>,
): Promise<Outcome> {
  const wal = await openReader(directory, fs)
  const stop = new AbortController()
  try {
    const shipper = await abortable(
      startShipper(wal, abortOnStall(store, timeoutMs, stop), options, { signal: stop.signal }),
      signal,
    )
    const undone = await work(shipper, wal, stop)
    if (shipper.failure !== undefined) throw shipper.failure
    const stats = shipper.stats()
    return {
      stats,
      wal,
      unarchivedViews: shipper.unarchivedViews(),
      loss: shipper.loss,
      error: stats.lastError ?? undone,
    }
  } finally {
    stop.abort()
    await wal.close()
  }
}

function report({ store }: Job, { stats: { objects, bytes, shippedIndex }, wal, loss, error }: Outcome): void {
  note(`Shipped up to index ${shippedIndex} to ${store.name} (${plural(objects, 'object')}, ${bytesText(bytes)})`)
  if (loss !== undefined) note(loss.message)
  if (error !== undefined) throw error
  assertNoneHidden(wal)
}

/** Aborts `stop` if no request succeeds for `timeoutMs`. A total limit would also end a large, healthy upload. */
function abortOnStall(store: ArchiveStore, timeoutMs: number, stop: AbortController): ArchiveStore {
  const message = `No request to ${store.name} succeeded for ${timeoutMs} ms. Check the store, or raise --timeout.`
  const startTimer = () => systemClock.setTimer(() => stop.abort(new WalError('WAL_TIMEOUT', message)), timeoutMs)
  let cancelTimer = startTimer()
  const progress = <R>(result: R): R => {
    cancelTimer()
    cancelTimer = startTimer()
    return result
  }
  return {
    ...store,
    putIfAbsent: (...args) => store.putIfAbsent(...args).then(progress),
    get: (...args) => store.get(...args).then(progress),
    delete: (...args) => store.delete(...args).then(progress),
    list: (prefix, options) =>
      store.list(prefix, { ...options, heartbeat: () => progress(options?.heartbeat?.()) }).then(progress),
  }
}

/**
 * Aborts `stop` if one request keeps failing for `timeoutMs`, as that for a snapshot can while the others succeed. The
 * first attempts may only have had too little time for a slow link.
 */
function abortOnEndlessRetry(shipper: StartedShipper, { store, timeoutMs }: Job, stop: AbortController): void {
  const failingSince = new Map<string, number>()
  shipper.on('retry', ({ call, attempt }) => {
    const now = systemClock.monotonic()
    if (attempt === 1 || !failingSince.has(call)) failingSince.set(call, now)
    if (attempt < LONGEST_ATTEMPT || now - failingSince.get(call)! < timeoutMs) return
    const message = `${call} to ${store.name} has failed ${attempt} times in a row. Check the store, or raise --timeout.`
    stop.abort(new WalError('WAL_TIMEOUT', message))
  })
}
