import { invalidOption } from '../../common/validate.js'
import { isPlainObject } from '../../util/plain-object.js'

type Path = readonly string[]

/**
 * Refuses an encoding, such as json(), that loads a dictionary of the initial state with a prototype. A key named
 * `__proto__` could then modify Object.prototype. Later states are not checked: there, a payload can remove a prototype,
 * and must not stop the view.
 */
export function assertKeepsDictionaries(initial: unknown, roundTrip: () => unknown): void {
  const paths = findDictionaries(initial)
  if (paths.length === 0) return
  const loaded = roundTrip()
  const changed = paths.find(path => {
    const copy = path.reduce((parent, name) => Object(parent)[name], loaded)
    return isPlainObject(copy) && Object.getPrototypeOf(copy) !== null
  })
  if (changed === undefined) return
  throw invalidOption(
    `initial() returns ${['state', ...changed].join('.')} without a prototype, but the view's encoding loads it with one. Use an encoding that keeps it so, such as structured(). If no key comes from the data, write {} instead`,
  )
}

/** The paths of the objects without a prototype. */
function findDictionaries(state: unknown): Path[] {
  const dictionaries: Path[] = []
  // The loop also visits what it adds, and each object once.
  const paths = new Map<unknown, Path>([[state, []]])
  for (const [value, path] of paths) {
    if (!isPlainObject(value) && !Array.isArray(value)) continue
    if (Object.getPrototypeOf(value) === null) dictionaries.push(path)
    for (const [name, { value: field }] of Object.entries(Object.getOwnPropertyDescriptors(value)))
      if (typeof field === 'object' && !paths.has(field)) paths.set(field, [...path, name])
  }
  return dictionaries
}
