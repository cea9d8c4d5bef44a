/*
 * The model of surface.test.ts. Each run of a function makes a version, and leaves its id in the key 'head'. So whoever
 * reads a store can look up what all other keys, the output and the input's position must be, whatever the scheduling was.
 */
import { deepStrictEqual, ok } from 'node:assert'
import type { StateTransaction } from '../../../src/extensions/state-store/index.js'
import type { Random } from '../../../src/extensions/testing/simulation/random.js'
import { emitTooMuch } from './helpers.js'

/** How a function ends. The output refuses 'too many results' only at the commit. */
export type Fate = 'commit' | 'throw' | 'refused result' | 'swallowed refusal' | 'too many results'
type Reader = Pick<StateTransaction, 'get' | 'keys' | 'entries'>

export interface Version {
  readonly id: number
  readonly parent: Version | undefined
  readonly state: ReadonlyMap<string, unknown>
  /** The id in each result since the first version. */
  readonly results: readonly number[]
  /** The calls of process() that have taken effect since the first version. */
  readonly calls: readonly string[]
  readonly fate: Fate
}

export const FIRST: Version = { id: 0, parent: undefined, state: new Map(), results: [], calls: [], fate: 'commit' }
/** Few of them change during one rewrite, so that no commit makes up for a key that the rewrite has left out. */
const KEYS = 200
const RESULT_PADDING = 'r'.repeat(5000)

export class Versions {
  readonly #all = [FIRST]
  readonly #random: Random

  constructor(random: Random) {
    this.#random = random
  }

  /** Returns the version that the reader shows, and checks its keys against it. */
  shownBy(reader: Reader): Version {
    const version = this.#all[reader.get('head') ?? 0]!
    ok(version.fate === 'commit', `Version ${version.id} has taken effect despite its fate '${version.fate}'`)
    deepStrictEqual(new Map(reader.entries()), version.state)

    // These are rare and short, so that some blocks stay unsorted.
    if (this.#random.chance(0.1)) {
      const [gte, reverse] = [this.#anyKey(), this.#random.chance(0.5)]
      const keys = [...version.state.keys()].filter(key => key >= gte).sort()
      const expected = (reverse ? keys.reverse() : keys).slice(0, 10).map(key => [key, version.state.get(key)])
      deepStrictEqual(reader.entries({ gte, reverse, limit: 10 }), expected)
    }
    return version
  }

  /** Makes random changes to the version that `tx` shows, and ends as `fate` says. */
  run(tx: StateTransaction, parent: Version, fate: Fate, call?: string): Version {
    const random = this.#random
    const id = this.#all.length
    const state = new Map(parent.state)
    const emits = fate !== 'commit' || random.chance(0.4)
    const results = emits ? [...parent.results, id] : parent.results
    const calls = call === undefined ? parent.calls : [...parent.calls, call]
    const version = { id, parent, state, results, calls, fate }
    this.#all.push(version)

    const set = (key: string, value: number) => {
      tx.set(key, value)
      state.set(key, value)
    }
    const remove = (key: string) => {
      tx.delete(key)
      state.delete(key)
    }
    set('head', id)
    for (let left = parent === FIRST ? 2 * KEYS : random.below(4); left > 0; left--) {
      const key = this.#anyKey()
      if (random.chance(0.4)) remove(key)
      if (random.chance(0.7)) set(key, id)
    }
    // Neighbors, so that whole blocks disappear, and come back when this is taken back.
    if (fate !== 'commit') {
      const prefix = this.#anyKey().slice(0, 3)
      for (const key of parent.state.keys()) if (key.startsWith(prefix) || random.chance(0.1)) remove(key)
      set('head', id)
    }
    if (emits) tx.emit({ id, padding: RESULT_PADDING })
    meet(fate, tx)
    return version
  }

  #anyKey(): string {
    return `k${String(this.#random.below(KEYS)).padStart(3, '0')}`
  }
}

function meet(fate: Fate, tx: StateTransaction): void {
  if (fate === 'throw') throw new Error('planned')
  if (fate === 'refused result') tx.emit(0, { key: 'never written', expectedVersion: 7 })
  if (fate === 'too many results') emitTooMuch(tx)
  if (fate !== 'swallowed refusal') return
  try {
    tx.emit(Number.NaN)
  } catch {
    // The transaction fails all the same.
  }
}

export function includes(version: Version | undefined, ancestor: Version): boolean {
  while (version !== undefined && version.id > ancestor.id) version = version.parent
  return version === ancestor
}
