import { isContainer } from '../../codec/encodings/json-tree.js'
import { isObject } from '../../util/plain-object.js'

/**
 * What `uniqueBy` gets for a converted record: its own fields, each with the value that the log stores.
 *
 * Returns `given` itself if no value differs. It keeps a dropped field, which may be the id, and a Date. An absent
 * field gains no default, which may differ for each copy. An empty cell that is dropped or filled counts as absent.
 */
export function withStoredValues(given: unknown, stored: unknown): unknown {
  if (given === '' && stored !== '' && stored !== null) return undefined
  if (!isObject(given)) return given == null && stored !== null ? given : stored
  if (!isContainer(given) || !isContainer(stored) || Array.isArray(given) !== Array.isArray(stored)) return given
  let result = given
  for (const name in given) {
    const isDropped = !Object.hasOwn(stored, name) && given[name] !== ''
    const value = isDropped ? given[name] : withStoredValues(given[name], stored[name])
    if (value === given[name]) continue
    if (result === given) result = (Array.isArray(given) ? [...given] : { ...given }) as typeof given
    result[name] = value
  }
  return result
}
