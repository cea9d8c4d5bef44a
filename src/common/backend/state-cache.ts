import type { Encoding } from '../types/entries.js'

/** The state of a key after one of its entries, and the entries that it was built from. */
export interface StoredState<State = unknown> {
  readonly state: State
  readonly version: number
  /** The first version that the state was built from. `version + 1` if the key is deleted or at version 0. */
  readonly firstVersion: number
  /** Index of the key's first entry, or of the entry that deleted the key. Infinity at version 0. */
  readonly firstIndex: number
  /** Index of the entry with `version`. 0 at version 0. */
  readonly lastIndex: number
}

/** Identifies the code that computes a state. A new `source` replaces the states that were stored under its `name`. */
export interface StateCode {
  readonly name: string
  readonly source: string
  /** Default: `structured()`. */
  readonly encoding?: Encoding<unknown> | undefined
}

/** Keeps the states of keys across restarts. A failure costs only time, so neither method reports one. */
export interface StateCache {
  /** Resolves with a state only if a replay of the key would begin with the entries that it was built from. */
  load(code: StateCode, key: string): Promise<StoredState | undefined>
  /** The log must have committed the state's entries and still have them. The state is serialized later. */
  save(code: StateCode, key: string, stored: StoredState): void
}
