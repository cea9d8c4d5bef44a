import { decodeData, encodeOwned } from '../codec/encodings/encoding.js'
import type { ReadableLog } from '../core/backend.js'
import { deletesKey } from '../core/deletions.js'
import type { WalError } from '../core/errors.js'
import { internalsOf } from '../core/internals.js'
import { findLatest } from '../core/keys.js'
import type { Encoding, Entry, EntryMetadata, Wal } from '../core/types.js'
import { systemClock } from '../util/clock.js'

/** The state of a key after one of its entries, and the history that it came from. */
export interface KeyState<State> {
  readonly state: State
  readonly version: number
  /** The first version that the state was built from. `version + 1` if the key is deleted or at version 0. */
  readonly firstVersion: number
  /** Index of the key's first entry, or of the entry that deleted the key. Infinity at version 0. */
  readonly firstIndex: number
  /** Index of the entry with `version`. 0 at version 0. */
  readonly lastIndex: number
  /** The log's count of tail truncations when the state was read. */
  readonly truncations: number
}

interface StatesConfig<State, Out> {
  initial(): State
  evolve(state: State, event: Out, context: { key: string; version: number }): State
  maxCached: number
}

/** One listener per log, so that discarded instances of aggregates() leave nothing behind. */
const truncationCounters = /* @__PURE__ */ new WeakMap<object, { count: number }>()

function truncationCounter(log: ReadableLog<unknown>): { count: number } {
  const existing = truncationCounters.get(log)
  if (existing !== undefined) return existing
  const counter = { count: 0 }
  log.onTailTruncation(() => counter.count++)
  truncationCounters.set(log, counter)
  return counter
}

/**
 * Folds the entries of keys into states, and caches committed states.
 *
 * A version does not identify a state, because truncation lets other entries reuse it. An open writer loses entries in
 * two ways only: a tail truncation or reset, which invalidates every state, and a head truncation, which invalidates
 * the keys whose first entry it removes. Entry ids cannot replace this check: uncommitted entries have none.
 * A deletion is a new version, so the next load finds it and starts over.
 */
export class KeyStates<State, Out, In> {
  readonly #wal: Wal<Out, In>
  readonly #log: ReadableLog<Out>
  readonly #config: StatesConfig<State, Out>
  readonly #truncations: { count: number }
  /** Least recently used first. */
  readonly #cache = new Map<string, KeyState<State>>()
  /** Shared logs only: the result of a committed command, by the cached state that it started from. */
  readonly #successors = new WeakMap<KeyState<State>, { next: KeyState<State>; epoch: string }>()

  constructor(wal: Wal<Out, In>, config: StatesConfig<State, Out>) {
    this.#wal = wal
    this.#log = internalsOf(wal)!.log as ReadableLog<Out>
    this.#config = config
    this.#truncations = truncationCounter(this.#log)
  }

  /** Whether the log still has every entry that the state was built from. It may also have newer ones. */
  isValid({ truncations, firstIndex }: KeyState<State>): boolean {
    return truncations === this.#truncations.count && firstIndex >= this.#log.firstIndex
  }

  /** Returns the committed state. Starts over if a truncation overlaps with the read. */
  async load(key: string): Promise<KeyState<State>> {
    for (;;) {
      const cached = this.#cache.get(key)
      const base = cached !== undefined && this.isValid(cached) ? cached : this.#initial()
      const version = await this.#wal.version(key)
      const current =
        version === base.version ? base : (this.#successor(base, version) ?? (await this.#catchUp(key, base)))
      if (current !== undefined && this.isValid(current)) {
        this.remember(key, current)
        return current
      }
      this.#cache.delete(key)
    }
  }

  /** Changes with every tail truncation, and with every new owner of a shared log. */
  get epoch(): string {
    return internalsOf(this.#wal)!.consumers.history.epochs.at(-1)!.id
  }

  /**
   * Saves the next load from reading a command's events back. A shared log cannot cache `next` itself: its follower does
   * not have these entries yet, and would not report their truncation. `epoch` is from before the append.
   */
  rememberSuccessor(base: KeyState<State>, next: KeyState<State>, epoch: string): void {
    this.#successors.set(base, { next, epoch })
  }

  #successor(base: KeyState<State>, version: number): KeyState<State> | undefined {
    const known = this.#successors.get(base)
    return known?.next.version === version && known.epoch === this.epoch ? known.next : undefined
  }

  /** Applies the entries after `base`. Returns undefined if entries that the state was built from are gone. */
  async #catchUp(key: string, base: KeyState<State>): Promise<KeyState<State> | undefined> {
    let current = base
    try {
      const fromVersion = base.version === 0 ? undefined : base.version + 1
      for await (const chunk of this.#wal.replay({ key, fromVersion, copy: true }).chunks()) {
        for (const entry of chunk) {
          if (current.version > 0 && (entry.firstVersion ?? 0) > current.firstVersion) return undefined
          current = this.apply(current, entry)
        }
      }
    } catch (error) {
      const isOvertaken = current.version > 0 && (error as WalError | undefined)?.code === 'WAL_TRUNCATED'
      if (isOvertaken || !this.isValid(current)) return undefined
      throw error
    }
    return current.version > 0 ? current : this.#loadDeleted(key, base)
  }

  /** Returns undefined unless the key is still deleted. */
  #loadDeleted(key: string, initial: KeyState<State>): Promise<KeyState<State> | undefined> {
    const log = this.#log
    return log.keyIndex.query(() => {
      const latest = findLatest(log.keyIndex, key, { firstIndex: log.firstIndex, lastIndex: log.committedIndex })
      if (!deletesKey(log.keyIndex, key, latest)) return undefined
      const { index, version } = latest
      return { ...initial, version, firstVersion: version + 1, firstIndex: index, lastIndex: index }
    })
  }

  /** Caches a committed state. */
  remember(key: string, committed: KeyState<State>): void {
    this.#cache.delete(key)
    // Lookups of unknown keys must not evict real states.
    if (committed.version === 0) return
    this.#cache.set(key, committed)
    if (this.#cache.size > this.#config.maxCached) this.#cache.delete(this.#cache.keys().next().value!)
  }

  apply(base: KeyState<State>, entry: Pick<Entry<Out>, 'index' | 'key' | 'version' | 'data'>): KeyState<State> {
    const version = entry.version!
    return {
      state: this.#config.evolve(base.state, entry.data, { key: entry.key!, version }),
      version,
      firstVersion: base.version === 0 ? version : base.firstVersion,
      firstIndex: Math.min(base.firstIndex, entry.index),
      lastIndex: entry.index,
      truncations: base.truncations,
    }
  }

  /**
   * Returns the state after `events`, if they are the next entries of the log. Each event is encoded and decoded, as
   * for a replay. `isExact` is false if an `upcast` looked at metadata that only the stored entry has.
   */
  predict(key: string, base: KeyState<State>, events: readonly In[]) {
    const encoding = this.#log.encoding as Encoding<In, Out>
    let isExact = true
    const watcher: ProxyHandler<EntryMetadata> = {
      get(target, name) {
        if (name !== 'key' && name !== 'version') isExact = false
        return Reflect.get(target, name)
      },
    }
    let next = base
    const payloads = Array.from(events, event => encodeOwned(encoding, event))
    let index = this.#log.lastIndex
    for (const payload of payloads) {
      const version = next.version + 1
      const metadata = { index: ++index, term: 0, timestamp: systemClock.now(), checksum: 0, key, version }
      // A copy, because a decoder may modify its input.
      const data = decodeData(encoding, Buffer.from(payload), index, new Proxy(metadata, watcher))
      next = this.apply(next, { index, key, version, data })
    }
    return { next, payloads, isExact }
  }

  #initial(): KeyState<State> {
    const truncations = this.#truncations.count
    return {
      state: this.#config.initial(),
      version: 0,
      firstVersion: 1,
      firstIndex: Infinity,
      lastIndex: 0,
      truncations,
    }
  }
}
