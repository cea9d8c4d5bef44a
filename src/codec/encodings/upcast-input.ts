/*
 * Finds what to store in a log whose `upcast` may call the schema: a value from which the schema returns the same output
 * again. That is the output itself, with the given value in each field that the schema would reject or convert again.
 */

import { isError } from '../../core/errors.js'
import { types } from '../../util/builtins.js'
import { isObject } from '../../util/plain-object.js'
import { aligned } from './aligned.js'
import { waitForClock } from './generated.js'
import {
  asJson,
  attempt,
  copyOf,
  differences,
  FAILED,
  isContainer,
  isSame,
  isSameAt,
  type Path,
  setAt,
  valueAt,
} from './json-tree.js'
import { listedFields } from './listed-fields.js'
import { rejectedPaths } from './schema-issues.js'

type Run = (value: unknown) => unknown

/** A transform runs only once the fields below it are valid, so each round can uncover more fields. */
const MAX_ROUNDS = 5
/** Senders can choose the names in a z.record(), and each new one costs a wait. */
const MAX_PROVEN_FIELDS = 100

export class UpcastInputs {
  readonly #parse: Run
  readonly #upcast: Run
  /** Fields that the schema has added, and that were the same after the clock had moved. */
  readonly #proven = new Set<string>()

  constructor(parse: Run, upcast: Run) {
    this.#parse = parse
    this.#upcast = upcast
  }

  /** Returns `given` itself if nothing less will do, and FAILED if a generated value cannot be stored. */
  find(given: unknown, output: unknown, keepsDigits: (value: unknown) => boolean): unknown {
    const inOrder = aligned(given, output)
    for (const source of isSame(inOrder, given) ? [given] : [inOrder, given]) {
      const search = new Search(this.#parse, this.#upcast, { given, source, output })
      for (const start of search.startingPoints()) {
        const form = search.repair(start)
        if (form === FAILED || !keepsDigits(form) || !this.#survivesClock(search, form)) continue
        return isSame(form, given) ? given : form
      }
    }
    return FAILED
  }

  /** Two runs in a row see the same time, so a value from the clock looks like a constant until the clock has moved. */
  #survivesClock(search: Search, form: unknown): boolean {
    const { output, added } = search
    if (added.length === 0) return true

    const [inOutput, inForm] = [censusOf(output), censusOf(form)]
    const isLeftOut = (field: string) => (inForm.get(field)?.count ?? 0) < (inOutput.get(field)?.count ?? 0)
    // Today's date stays the same for longer than any wait. Only a renamed Date has a source, which the output lacks.
    const leavesOutDate = [...inOutput].some(([field, { hasDate }]) => hasDate && isLeftOut(field))
    if (leavesOutDate && [...censusOf(search.listedInput()).keys()].every(field => inOutput.has(field))) return false

    const claims = added.map(fieldAt).map(field => `${isLeftOut(field) ? 'left out' : 'stored'} ${field}`)
    if (this.#proven.size >= MAX_PROVEN_FIELDS || claims.every(claim => this.#proven.has(claim))) return true
    waitForClock()
    if (search.problems(form).length > 0) return false
    for (const claim of [...new Set(claims)].slice(0, MAX_PROVEN_FIELDS)) this.#proven.add(claim)
    return true
  }
}

interface Conversion {
  readonly given: unknown
  /** `given`, perhaps with its lists in the order of the output. */
  readonly source: unknown
  readonly output: unknown
}

/** The search for one record. A form is a candidate for what the log stores. */
class Search {
  readonly output: unknown
  /** The fields of the output that were not given: defaults, and what a transform has added or renamed. */
  readonly added: readonly Path[]
  readonly #given: unknown
  readonly #source: unknown
  readonly #parse: Run
  readonly #upcast: Run
  #listed: unknown

  constructor(parse: Run, upcast: Run, { given, source, output }: Conversion) {
    this.#parse = parse
    this.#upcast = upcast
    this.#given = given
    this.#source = source
    this.output = output
    const fields = isObject(source) && !isContainer(source) && isContainer(output) ? { ...(source as object) } : source
    this.added = differences(output, fields).filter(path => valueAt(source, path) === undefined)
  }

  /** From the least of the input to all of it. A sorted list or an optional renamed field needs more than the first. */
  *startingPoints(): Generator<unknown> {
    yield this.#withoutInstances(this.output, [])
    for (const input of [this.listedInput(), this.#source]) {
      const form = copyOf(input)
      for (const path of this.added) {
        const value = this.#withoutInstances(valueAt(this.output, path), path)
        if (path.length > 0 && isContainer(valueAt(form, path.slice(0, -1)))) setAt(form, path, value)
      }
      yield form
      yield copyOf(input)
    }
  }

  /** Puts the given value into each field that is a problem. Modifies `form`. */
  repair(form: unknown): unknown {
    for (let round = 0; round < MAX_ROUNDS; round++) {
      const problems = this.problems(form)
      if (problems.length === 0) return form

      let hasChanged = false
      for (const problem of problems) {
        const path = this.#replaceable(form, problem)
        const value = this.#givenAt(path)
        if (isSame(value, valueAt(form, path))) continue
        form = setAt(form, path, value)
        hasChanged = true
      }
      if (!hasChanged) break
    }
    return FAILED
  }

  /** The fields of `form` that the schema rejects, or from which it does not return the output. */
  problems(form: unknown): Path[] {
    if (this.added.length === 0 && isSame(form, this.#given)) return []
    let again: unknown
    try {
      again = this.#parse(copyOf(form))
    } catch (error) {
      return isError(error) && Array.isArray(error.cause) ? rejectedPaths(error.cause) : [[]]
    }

    const changed = differences(this.output, again)
    const isSuspect = (path: Path) => valueAt(this.#source, path) === undefined || isSameAt(path, form, this.#source)
    if (!changed.some(isSuspect)) return changed

    // A value that differs at each run is right as it is stored, unless the upcast replaces it as the schema does.
    const control = attempt(() => this.#parse(copyOf(this.#given)))
    const varies = (path: Path) =>
      isSuspect(path) && valueAt(form, path) !== undefined && !isSameAt(path, this.output, control)
    if (!changed.some(varies)) return changed
    const [before, parsed, after] = [this.#upcast, this.#parse, this.#upcast].map(run =>
      attempt(() => run(asJson(form))),
    )
    const isReplaced = (path: Path) =>
      valueAt(this.#source, path) === undefined && (!isSameAt(path, before, after) || isSameAt(path, before, parsed))
    return changed.filter(path => !varies(path) || isReplaced(path))
  }

  /** Copies a part of the output. What JSON would change gets its given value, or else its JSON. */
  #withoutInstances(value: unknown, path: Path): unknown {
    if (Array.isArray(value)) return value.map((item, i) => this.#withoutInstances(item, [...path, i]))
    if (isContainer(value))
      return Object.fromEntries(
        Object.entries(value).map(([key, field]) => [key, this.#withoutInstances(field, [...path, key])]),
      )
    if (value == null || typeof value === 'string' || typeof value === 'boolean' || Number.isFinite(value)) return value
    if (valueAt(this.#source, path) !== undefined) return this.#givenAt(path)
    const json = asJson(value)
    return json === FAILED ? undefined : json
  }

  /** Shortens the path until it names a place in `form`. An array cannot have a hole. */
  #replaceable(form: unknown, path: Path): Path {
    if (path.length === 0) return path
    const parent = valueAt(form, path.slice(0, -1))
    const fits = Array.isArray(parent) ? valueAt(this.#source, path) !== undefined : isContainer(parent)
    return fits ? path : this.#replaceable(form, path.slice(0, -1))
  }

  #givenAt(path: Path): unknown {
    const value = valueAt(this.#source, path)
    return isContainer(value) || path.length === 0 ? copyOf(valueAt(this.listedInput(), path)) : value
  }

  listedInput(): unknown {
    this.#listed ??= listedFields(this.#source, this.#parse)
    return this.#listed
  }
}

/** Names a field without the indexes in its path, so that sorting a list does not change it. */
function fieldAt(path: Path): string {
  return path.map(key => (typeof key === 'number' ? '[]' : `.${key}`)).join('')
}

type Census = Map<string, { count: number; hasDate: boolean }>

/** How often each field has a value. */
function censusOf(value: unknown, field = '', census: Census = new Map()): Census {
  if (value === undefined) return census
  const { count, hasDate } = census.get(field) ?? { count: 0, hasDate: false }
  census.set(field, { count: count + 1, hasDate: hasDate || types.isDate(value) })
  if (isContainer(value))
    for (const [key, inner] of Object.entries(value))
      censusOf(inner, field + fieldAt([Array.isArray(value) ? 0 : key]), census)
  return census
}
