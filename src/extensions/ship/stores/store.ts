/**
 * Object storage for an archive. Object names consist of `a-z`, `0-9`, `-` and `/` and have at most 64 characters.
 *
 * Methods may be called concurrently and need no timeouts or retries of their own. They should reject with a
 * {@link StoreError}; any other error is treated as transient.
 */
export interface ArchiveStore {
  /**
   * Location shown in messages and metrics, such as a path or bucket URL. It also identifies the archive's retention
   * hold, so it must stay the same across restarts, and differ between the archives of one log.
   */
  readonly name: string
  /** Set if `putIfAbsent` is known to be atomic. Otherwise it is tested when the archive is created. */
  readonly isExclusive?: boolean | undefined
  /** Set if `putIfAbsent` does not use `bytes` after it resolves, so that the shipper can reuse the buffer. */
  readonly releasesBuffer?: boolean | undefined
  /** Atomically creates an object. If the name is in use, changes nothing and resolves to `'exists'`. */
  putIfAbsent(name: string, bytes: Uint8Array, options?: StoreCallOptions): Promise<'created' | 'exists'>
  /** Reads an object or a range of it. Resolves to undefined only if the object certainly does not exist. */
  get(name: string, options?: StoreGetOptions): Promise<Uint8Array | undefined>
  /** Deletes an object. Succeeds if it does not exist. */
  delete(name: string, options?: StoreCallOptions): Promise<void>
  /** Lists the objects whose names start with `prefix`, in any order. The newest few may be omitted. */
  list(prefix: string, options?: StoreCallOptions): Promise<StoredObject[]>
}

/** Options passed to every method of an {@link ArchiveStore}. */
export interface StoreCallOptions {
  /** Aborted on timeout or shutdown. The request may still take effect. */
  signal?: AbortSignal | undefined
  /** Restarts the request timeout. Call it after each page of a long listing. */
  heartbeat?: (() => void) | undefined
}

/** Options passed to {@link ArchiveStore.get}. */
export interface StoreGetOptions extends StoreCallOptions {
  /** Byte range to read; `end` is exclusive. */
  range?: { start: number; end: number } | undefined
}

/** An item of a listing. */
export interface StoredObject {
  name: string
  /** Exact size of the object. */
  bytes: number
}

/** Classifies a failed store request. */
export type StoreErrorKind =
  /** A timeout, connection error or 5xx response. The request may have taken effect. */
  | 'unknown'
  /** The store is out of space. */
  | 'full'
  /** The credentials were rejected or lack a permission. */
  | 'refused'
  /** The bucket or directory does not exist, or the request is invalid for this store. */
  | 'misconfigured'
  /** The store lacks a required feature, such as conditional writes. */
  | 'unsupported'
  /** A policy or object lock prevents a deletion. */
  | 'retained'
  /** The object is shorter than the requested range. */
  | 'damaged'

/** Makes `instanceof` work across the ESM and CommonJS builds. */
const BRAND: unique symbol = /* @__PURE__ */ Symbol.for('walrus-wal.StoreError')

/** A failed request to an {@link ArchiveStore}. */
export class StoreError extends Error {
  /** @internal */
  static override [Symbol.hasInstance](value: unknown): boolean {
    return typeof value === 'object' && value !== null && BRAND in value
  }

  readonly kind: StoreErrorKind
  /** HTTP status, if there was a response. */
  declare readonly status?: number
  /** The store's error code, such as `SlowDown`. */
  declare readonly storeCode?: string

  constructor(
    kind: StoreErrorKind,
    message: string,
    details: { cause?: unknown; status?: number | undefined; storeCode?: string | undefined } = {},
  ) {
    const { cause, status, storeCode } = details
    super(message, cause === undefined ? undefined : { cause })
    Object.defineProperty(this, BRAND, { value: true })
    this.name = 'StoreError'
    this.kind = kind
    if (status !== undefined) this.status = status
    if (storeCode !== undefined) this.storeCode = storeCode
  }
}
