import { WalError } from '../core/errors.js'
import { internalsOf, shippersOf } from '../core/internals.js'
import type { Logger, Wal, WalReader } from '../core/types.js'
import {
  checkArgument,
  checkOptions,
  integerOf,
  type OptionRule,
  objectWith,
  oneOf,
  optionsOf,
  rules,
} from '../core/validate.js'
import type { FileSystem } from '../file-system/types.js'
import { systemClock } from '../util/clock.js'
import { LogFiles } from './log-files.js'
import { hasZstd, type Sealing } from './object-encoding.js'
import { KEY_ID_MAX_BYTES } from './object-header.js'
import type { ShipOptions, WalShipper } from './ship-types.js'
import { Shipper } from './shipper.js'
import type { ArchiveStore } from './store.js'

export const storeRule: OptionRule = objectWith('putIfAbsent', 'get', 'delete', 'list')
const keyIdRule = {
  must: `be 1 to ${KEY_ID_MAX_BYTES} bytes of UTF-8`,
  isType: (value: unknown) => typeof value === 'string',
  holds: (value: unknown) => value !== '' && Buffer.byteLength(value as string) <= KEY_ID_MAX_BYTES,
  required: true as const,
}
const optionRules = {
  intervalMs: rules.duration,
  maxHeldBytes: integerOf(0),
  retentionGraceMs: {
    must: 'be a number of milliseconds, 0 or more',
    isType: isNumber,
    holds: (value: unknown) => Number(value) >= 0,
  },
  compression: oneOf('none', 'auto', 'zstd', 'brotli'),
  encryption: optionsOf({ keyId: keyIdRule, key: { ...rules.function, required: true as const } }),
  objectMaxBytes: integerOf(64 << 10, 1 << 30),
  requestTimeoutMs: rules.duration,
  logger: objectWith('debug', 'info', 'warn', 'error'),
}

/**
 * Copies a log, continuously, to an archive in `store`: what is durable is there within `intervalMs`, as the very bytes of the log's
 * segments, so that what `restoreWal` brings back is this log, with its id, its positions and its consumers. `wal` is what `openWal` gave,
 * or, beside the writer, `followWal`. Goes on where the archive ends, and makes it where there is none, after a try that shows whether the
 * store can keep two writers apart.
 *
 * Resolves once the first look is shipped, or the store has failed to answer and is asked again. Never disturbs the log: what the store
 * refuses for good ends the shipper, as its event `'fail'` and `failure` say. Rejects with WAL_UNSUPPORTED (a log in memory; a store that
 * cannot keep writers apart, with the step that failed), WAL_MISMATCH (the archive of another log), WAL_FENCED (another copy of this log
 * has gone on in it), WAL_CORRUPT, WAL_IO, WAL_INVALID_OPTION; misuse by type is a TypeError.
 */
export async function shipWal(
  // biome-ignore lint/suspicious/noExplicitAny: whatever its entries are.
  wal: Wal<any, any> | WalReader<any>,
  store: ArchiveStore,
  options: ShipOptions = {},
): Promise<WalShipper> {
  checkArgument('shipWal()', 'wal', wal, objectWith('tail', 'waitForDurable'))
  checkArgument('shipWal()', 'store', store, storeRule)
  checkOptions('shipWal()', options, optionRules)
  const behind = internalsOf(wal)
  if (behind?.fileSystem === undefined) throw notInFiles(wal)
  // The key may take its time, and retention must not remove meanwhile what was never shipped.
  const release = behind.log.holdRetention?.({ name: 'archive', always: true, heldFrom: () => 1 })
  const sealing = await sealingOf(options).catch(error => {
    release?.()
    throw error
  })
  const shipper = new Shipper({
    log: behind.log,
    history: behind.consumers.history,
    files: new LogFiles(behind.fileSystem as FileSystem, behind.log.name, systemClock),
    store,
    clock: systemClock,
    logger: options.logger ?? silence,
    sealing,
    keySource: options.encryption?.key,
    intervalMs: options.intervalMs ?? 1000,
    maxHeldBytes: options.maxHeldBytes ?? 8 * 1024 ** 3,
    retentionGraceMs: options.retentionGraceMs ?? 5000,
    objectMaxBytes: options.objectMaxBytes ?? 8 << 20,
    requestTimeoutMs: options.requestTimeoutMs ?? 10_000,
  })
  const started = shipper.start() // From here on it holds retention back by itself.
  release?.()
  await started
  const told = { archive: store.name, stats: () => shipper.stats() }
  const all = shippersOf(wal).add(told)
  shipper.once('close', () => all.delete(told))
  return shipper
}

const silence: Logger = { debug() {}, info() {}, warn() {}, error() {} }

async function sealingOf({ compression = 'none', encryption }: ShipOptions): Promise<Sealing> {
  if (compression === 'zstd' && !hasZstd) {
    const message =
      "Option 'compression' of shipWal() is 'zstd', which this Node.js does not have: it came with 22.15. Give 'auto' or 'brotli'."
    throw new WalError('WAL_UNSUPPORTED', message)
  }
  const chosen = compression === 'auto' ? (hasZstd ? 'zstd' : 'brotli') : compression
  if (encryption === undefined) return { compression: chosen, key: undefined }
  const bytes = await encryption.key(encryption.keyId)
  if (!(bytes instanceof Uint8Array) || bytes.length !== 32) {
    const message = `Option 'encryption.key' of shipWal() must give 32 bytes for AES-256-GCM, and gave ${bytes instanceof Uint8Array ? `${bytes.length} bytes` : typeof bytes}.`
    throw new WalError('WAL_INVALID_OPTION', message)
  }
  return { compression: chosen, key: { id: encryption.keyId, bytes } }
}

function notInFiles({ directory }: { directory: string }): WalError {
  return new WalError(
    'WAL_UNSUPPORTED',
    `The log in ${directory} lies in no files, so there is nothing to ship. Ship one of openWal() or followWal().`,
  )
}

function isNumber(value: unknown): boolean {
  return typeof value === 'number'
}
