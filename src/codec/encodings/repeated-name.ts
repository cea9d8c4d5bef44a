import { closingQuote } from '../../core/depth.js'

const QUOTE = 0x22
const SPACE = 0x20

/**
 * Whether an object in `json` has the same name twice. JSON.parse() keeps only the last, so `value`, its result, then has
 * fewer properties than the text has names. `json` must be valid and not too deep.
 */
export function repeatsName(json: string, value: unknown): boolean {
  const properties = countProperties(value)
  return countPossibleNames(json) > properties && countNames(json) > properties
}

function countProperties(value: unknown): number {
  if (typeof value !== 'object' || value === null) return 0

  let count = 0
  if (Array.isArray(value)) {
    for (const element of value) count += countProperties(element)
  } else {
    for (const name in value) {
      // biome-ignore lint/suspicious/noPrototypeBuiltins: V8 removes this form from a for-in loop, but not Object.hasOwn().
      if (Object.prototype.hasOwnProperty.call(value, name)) count += 1 + countProperties(value[name as never])
    }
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
