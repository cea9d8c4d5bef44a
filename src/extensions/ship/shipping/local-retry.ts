import { WalError } from '../../../common/errors.js'
import { isMissing } from '../../../file-system/errno.js'
import { ScanFailure } from '../../../segments/reading/scan.js'
import { backoffDelay } from '../../../util/backoff.js'
import { StoreError } from '../stores/store.js'
import type { StoreClient } from '../stores/store-client.js'
import type { ShipEvents } from '../types.js'
import { RefreshFailure } from './uploader.js'

/** A checksum mismatch can be a stale page cache, so the file is read again first. */
const CORRUPTION_ATTEMPTS = 5

interface LocalRetryConfig {
  pauses: StoreClient['pauses']
  signal: AbortSignal
  onRetry: (retry: ShipEvents['retry'][0]) => void
  /** The operation is repeated at once, without that refresh. */
  onRefreshFailure: (cause: unknown) => void
}

/** Retries local read errors, such as EMFILE or a segment deleted meanwhile. StoreClient retries store errors. */
export class LocalRetry {
  readonly #config: LocalRetryConfig
  /** The last failed attempt, until one succeeds. */
  retrying: ShipEvents['retry'][0] | undefined

  constructor(config: LocalRetryConfig) {
    this.#config = config
  }

  async run<R>(operation: () => Promise<R>): Promise<R> {
    const { pauses, signal, onRetry, onRefreshFailure } = this.#config
    for (let attempt = 1; ; attempt++) {
      try {
        const result = await operation()
        this.retrying = undefined
        return result
      } catch (error) {
        signal.throwIfAborted()
        if (error instanceof RefreshFailure) {
          onRefreshFailure(error.cause)
          attempt = 0
          continue
        }

        if (error instanceof WalError ? error.code !== 'WAL_IO' : error instanceof StoreError) throw error
        if (error instanceof ScanFailure && attempt >= CORRUPTION_ATTEMPTS) throw error
        if (attempt === 1 && isMissing(error)) continue
        const delayMs = backoffDelay(attempt - 1, 10, pauses.maxMs)
        this.retrying = { call: 'read log', error, attempt, delayMs }
        onRetry(this.retrying)
        await pauses.wait(delayMs)
      }
    }
  }
}
