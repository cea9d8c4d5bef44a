import { attempt } from '../../codec/encodings/json-tree.js'
import { types } from '../../util/builtins.js'
import { isObject } from '../../util/plain-object.js'

type Floats = Float32Array | Float64Array

/** The places at which a state has NaN. Later changes of the state do not affect it. */
export class NanPlaces {
  /** How many values the walk has visited. */
  readonly cost: number
  readonly #paths = new Set<string>()
  /** Copies of the typed arrays that have NaN. A grid can have millions of empty slots, which are too many for paths. */
  readonly #floats = new Map<string, Floats>()

  constructor(state: unknown) {
    let cost = 0
    const path: unknown[] = []
    const pathTo = (key: unknown) => [...path, key].map(part => (isObject(part) ? '' : String(part))).join('/')
    // Only an object that holds another can be part of a cycle, so the rows of a large table need not be remembered.
    const parents = new Set<unknown>()

    const visit = (value: unknown, key: unknown, parent: unknown): void => {
      cost++
      if (Number.isNaN(value) || Number.isNaN(key)) this.#paths.add(pathTo(key))
      if (!isObject(value) || parents.has(value)) return
      if (ArrayBuffer.isView(value)) {
        if (!isFloats(value)) return
        cost += value.length
        if (value.includes(Number.NaN)) this.#floats.set(pathTo(key), value.slice())
        return
      }
      parents.add(parent)
      path.push(key)
      if (value.constructor !== Object && isCollection(value)) value.forEach(visit)
      else for (const name in value) visit(value[name], name, value)
      path.pop()
    }
    attempt(() => visit(state, '', undefined)) // The save reports a state that is too deep.
    this.cost = cost
  }

  get isEmpty(): boolean {
    return this.#paths.size + this.#floats.size === 0
  }

  /** Whether one of these places is not among the `earlier` ones. */
  exceeds(earlier: NanPlaces): boolean {
    for (const path of this.#paths) if (!earlier.#paths.has(path)) return true
    for (const [path, floats] of this.#floats) if (hasNewNan(floats, earlier.#floats.get(path))) return true
    return false
  }
}

function hasNewNan(floats: Floats, earlier: Floats | undefined): boolean {
  for (let i = 0; i < floats.length; i++) if (Number.isNaN(floats[i]) && !Number.isNaN(earlier?.[i])) return true
  return false
}

function isFloats(value: unknown): value is Floats {
  return types.isFloat64Array(value) || types.isFloat32Array(value)
}

function isCollection(value: unknown): value is Map<unknown, unknown> {
  return Array.isArray(value) || types.isMap(value) || types.isSet(value)
}
