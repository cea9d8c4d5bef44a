import { WalError } from '../../../common/errors.js'
import { closersOf, internalsOf, localLogRule, shippersOf } from '../../../common/internals.js'
import type { Wal, WalBase } from '../../../common/types/log.js'
import {
  checkArgument,
  checkOptions,
  integerOf,
  invalidOption,
  objectWith,
  oneOf,
  optionsOf,
  rules,
  secret,
} from '../../../common/validate.js'
import { type Clock, systemClock } from '../../../util/clock.js'
import { storeRule } from '../archive/archive.js'
import { KEY_ID_MAX_BYTES } from '../archive/object.js'
import type { ArchiveStore } from '../stores/store.js'
import type { ShipOptions, WalShipper } from '../types.js'
import { Shipper } from './shipper.js'

const optionRules = {
  intervalMs: rules.duration,
  takeOver: rules.boolean,
  rollback: rules.boolean,
  hold: rules.boolean,
  retention: optionsOf({ maxAgeMs: rules.duration, refreshMs: rules.duration }),
  maxLagMs: rules.timeout,
  retentionGraceMs: {
    ...rules.number,
    must: 'be 0 or more milliseconds',
    isValid: (value: unknown) => Number(value) >= 0,
  },
  compression: oneOf('none', 'auto', 'zstd', 'brotli'),
  encryption: optionsOf({
    // A user may pass the key as its own id.
    keyId: secret({
      must: `be 1 to ${KEY_ID_MAX_BYTES} bytes of UTF-8`,
      isType: value => typeof value === 'string',
      isValid: value => value !== '' && Buffer.byteLength(value as string) <= KEY_ID_MAX_BYTES,
      required: true,
    }),
    key: secret({ ...rules.function, required: true }),
  }),
  objectMaxBytes: integerOf(64 << 10, 1 << 30),
  requestTimeoutMs: rules.duration,
  logger: objectWith('debug', 'info', 'warn', 'error'),
}

// biome-ignore lint/suspicious/noExplicitAny: shipping copies bytes and accepts any entry type.
type AnyLog = Wal<any, any> | WalBase<any>

/**
 * Continuously uploads the durable entries, consumer checkpoints and `scanLog()` snapshots of a log or follower to an
 * archive, which is created if needed. Appends never wait for the archive. Snapshots go up in the background, and only
 * `close()` waits for them.
 *
 * Resolves once the current state is shipped. If the store is unreachable, a follower or a log that has shipped to this
 * archive before resolves early and retries in the background, except with `takeOver`. Any other log rejects, because it
 * may be a new one in the place of a lost one. Later problems appear in `health()` and the logger.
 *
 * A writer's retention keeps unshipped entries, also after `close()` or a restart. `wal.consumers()` lists that hold as
 * `walrus.shipper.<archive>-<hash>`. To retire the archive, close the shipper and pass that name to `deleteConsumer()`.
 *
 * The shipper of a follower holds entries with a mark in the log's directory, so it needs write access or `hold: false`.
 *
 * @example
 * const shipper = await shipWal(wal, s3({ bucket: 'backups', prefix: 'orders' }))
 * await shipper.waitForShipped(await wal.append(order))
 *
 * @throws `WAL_FENCED` if another copy of the log owns the archive or a takeover would discard the entries `firstIndex`
 * to `lastIndex`, `WAL_MISMATCH` if the archive belongs to another log
 * or needs another key, `WAL_UNSUPPORTED` if the store lacks atomic conditional writes, the log has no files or a
 * follower's mark cannot be written, `WAL_IO` if the credentials or location are wrong or a first start cannot reach the store,
 * `WAL_TIMEOUT` if another shipper is too busy to be fenced,
 * `WAL_CORRUPT`, `WAL_INVALID_OPTION`
 */
export function shipWal(wal: AnyLog, store: ArchiveStore, options: ShipOptions = {}): Promise<WalShipper> {
  return startShipper(wal, store, options)
}

/** A shipper with what the CLI needs beyond the public interface. */
export interface StartedShipper extends WalShipper {
  /** The reasons for which `health()` fails. Only a `loss` also fails `close()`. */
  problems(): string[]
  /** The views of which this shipper has archived no snapshot. */
  unarchivedViews(): string[]
  /** The newest gap that a separate shipper has found. It goes on shipping, and `close()` then rejects with this. */
  readonly loss: WalError | undefined
}

interface StartOptions {
  clock?: Clock
  /** Stops the shipper without a final flush. */
  signal?: AbortSignal
}

/** `shipWal()` with the options that tests and the CLI need. */
export async function startShipper(
  wal: AnyLog,
  store: ArchiveStore,
  options: ShipOptions,
  { clock = systemClock, signal }: StartOptions = {},
): Promise<StartedShipper> {
  checkArgument('shipWal()', 'wal', wal, localLogRule)
  checkArgument('shipWal()', 'store', store, storeRule)
  checkOptions('shipWal()', options, optionRules)
  if (options.rollback && !options.takeOver)
    throw invalidOption("Option 'rollback' of shipWal() requires 'takeOver: true'")

  const internals = internalsOf(wal)!
  if (internals.fileSystem === undefined)
    throw new WalError(
      'WAL_UNSUPPORTED',
      `Cannot ship ${wal.directory}: only logs from openWal() or followWal() can be archived.`,
    )

  if (options.hold === false && internals.log.follower === undefined)
    throw invalidOption(
      "Option 'hold: false' of shipWal() is only for a follower. A writer's shipper always holds its entries",
    )

  signal?.throwIfAborted()
  const shipper = new Shipper(internals, store, options, clock)

  // Registered before the start, because the log can close during the first upload.
  const close = () => shipper.close()
  const closers = closersOf(wal).add(close)
  shipper.once('close', () => closers.delete(close))
  try {
    await shipper.start(signal)
  } catch (error) {
    closers.delete(close)
    throw error
  }

  // This shipper replaces a failed one of the same archive, which would otherwise fail health() forever.
  const shippers = shippersOf(wal)
  for (const other of shippers)
    if (other.archive === store.name && other.stats().status === 'failed') shippers.delete(other)
  shippers.add(shipper)
  shipper.once('close', () => shippers.delete(shipper))
  return shipper
}
