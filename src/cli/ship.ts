import { once } from 'node:events'
import type { WalShipper } from '../ship/ship-types.js'
import { shipWal } from '../ship/ship-wal.js'
import { whileAwaited } from '../util/keep-alive.js'
import { logger, openReader } from './open.js'
import { byteCount, oneOf, wholeNumber } from './parse.js'
import { note } from './print.js'
import type { Context } from './run.js'
import { keyFrom, type StoreOptions, storeAt } from './store.js'
import { bytesText, plural } from './text.js'

interface Options extends StoreOptions {
  once?: boolean
  interval?: string
  compression?: string
  keyId?: string
  objectMaxBytes?: string
}

/** `walrus ship`: copies a log to an archive, beside its writer, until interrupted. */
export async function run(
  [directory, address]: [string, string],
  options: Options,
  { signal }: Context,
): Promise<void> {
  const key = await keyFrom(options)
  const intervalMs = wholeNumber('--interval', options.interval)
  const objectMaxBytes = byteCount('--object-max-bytes', options.objectMaxBytes)
  const compression = oneOf('--compression', options.compression, ['none', 'auto', 'zstd', 'brotli'] as const)
  const store = storeAt(address, options)
  const wal = await openReader(directory)
  try {
    const shipper = await shipWal(wal, store, {
      logger,
      ...(intervalMs === undefined ? {} : { intervalMs }),
      ...(objectMaxBytes === undefined ? {} : { objectMaxBytes }),
      ...(compression === undefined ? {} : { compression }),
      ...(key === undefined ? {} : { encryption: { keyId: options.keyId ?? 'default', key } }),
    })
    note(`${directory} is shipped to ${store.name}, up to entry ${shipper.shippedIndex} so far`)
    if (options.once === true) await shipper.flush({ signal })
    else await untilEnded(shipper, signal)
    if (shipper.failure !== undefined) throw shipper.failure
    await shipper.close()
    const { objects, bytes, shippedIndex } = shipper.stats()
    note(
      `${plural(objects, 'object')}, ${bytesText(bytes)} stored; everything up to entry ${shippedIndex} is in ${store.name}`,
    )
  } finally {
    await wal.close()
  }
}

/** Until somebody interrupts it, or it has failed. */
async function untilEnded(shipper: WalShipper, signal: AbortSignal): Promise<void> {
  const interrupted = new Promise<void>(resolve => {
    if (signal.aborted) resolve()
    else signal.addEventListener('abort', () => resolve(), { once: true })
  })
  await whileAwaited(Promise.race([interrupted, once(shipper, 'fail')]))
}
