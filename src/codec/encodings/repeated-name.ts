import { closingQuote } from '../../common/depth.js'
import { isObject } from '../../util/plain-object.js'

const QUOTE = 0x22
const SPACE = 0x20

/**
 * Whether an object in `json` has the same name twice. JSON.parse() keeps only the last, so `value`, its result, then has
 * fewer properties than the text has names. `json` must be valid and not too deep.
 */
export function repeatsName(json: string, value: unknown): boolean {
  if (!isObject(value)) return false
  const properties = countProperties(value)
  return countPossibleNames(json) > properties && countNames(json) > properties
}

function countProperties(container: object): number {
  let count = 0
  if (Array.isArray(container)) {
    for (const element of container) if (isObject(element)) count += countProperties(element)
    return count
  }

  for (const name in container) {
    // biome-ignore lint/suspicious/noPrototypeBuiltins: V8 removes this form from a for-in loop, but not Object.hasOwn().
    if (!Object.prototype.hasOwnProperty.call(container, name)) continue
    const member: unknown = container[name as never]
    count += isObject(member) ? 1 + countProperties(member) : 1
  }
  return count
}

/** A name ends with a quote, optional whitespace and a colon. Few strings contain that, so this is usually exact. */
function countPossibleNames(json: string): number {
  let count = 0
  for (let i = json.indexOf(':'); i >= 0; i = json.indexOf(':', i + 1)) {
    const before = json.charCodeAt(i - 1)
    if (before === QUOTE || before <= SPACE) count++
  }
  return count
}

function countNames(json: string): number {
  let count = 0
  for (let i = 0; i < json.length; i++) {
    if (json[i] === '"') i = closingQuote(json, i)
    else if (json[i] === ':') count++
  }
  return count
}
