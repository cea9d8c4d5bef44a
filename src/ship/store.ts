/**
 * Where an archive is kept. Names are made of `a-z`, `0-9`, `-` and `/`, never used for other bytes again once they were given, and at
 * most 64 characters long. Every call may be made concurrently with others.
 *
 * A call rejects with a StoreError whose `kind` says what may be done about it; whatever else it rejects with counts as kind 'unknown'.
 * Calls need no time-outs or retries of their own: an archive gives each call a signal that ends it, waits, and calls again.
 */
export interface ArchiveStore {
  /** What messages call it: a path, or the address of a bucket. */
  readonly name: string
  /**
   * True: `putIfAbsent` is exclusive by the nature of the store. Otherwise an archive tries it when it is made, with eight writers at once,
   * and refuses a store that lets two of them win.
   */
  readonly isExclusive?: boolean
  /**
   * True: `putIfAbsent` looks at the bytes it was given no more once something is stored under their name. The next object is made in the same
   * memory then, which spares a busy program most of its garbage collections. Default false: they are the store's for good.
   */
  readonly releasesBuffer?: boolean
  /**
   * Stores all of `bytes` under a name that nobody has, or nothing at all. Resolves 'exists', with nothing changed, where there is
   * something under that name. Of all the calls for one name that there ever are at most one resolves 'created'.
   */
  putIfAbsent(name: string, bytes: Uint8Array, options?: StoreCallOptions): Promise<'created' | 'exists'>
  /** What is stored under the name, or that part of it; undefined where it is certain that nothing is. */
  get(name: string, options?: StoreGetOptions): Promise<Uint8Array | undefined>
  /** Nothing is stored under the name any more; none there is no error. Kind 'retained' where the store keeps it on purpose. */
  delete(name: string, options?: StoreCallOptions): Promise<void>
  /** Everything whose name begins with `prefix`, in any order; what was stored a moment ago may be missing. */
  list(prefix: string, options?: StoreCallOptions): Promise<StoredObject[]>
}

export interface StoreCallOptions {
  /** Ends the call, which rejects then; what it was doing may be done all the same. */
  signal?: AbortSignal
}

export interface StoreGetOptions extends StoreCallOptions {
  /** The bytes from `start` up to `end`, which is not included; both lie inside of what is stored, as far as the archive knows. */
  range?: { start: number; end: number }
}

export interface StoredObject {
  name: string
  /** Its size. */
  bytes: number
}
