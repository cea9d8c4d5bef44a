import type { Entry } from '../core/types.js'
import { Refusal } from './answer.js'
import { textOf } from './shown-entry.js'

type Test = (entry: Entry<unknown>, text: () => string) => boolean

const COMPARISONS: Readonly<Record<string, (found: unknown, wanted: string) => boolean>> = {
  '=': (found, wanted) => String(found) === wanted,
  '!=': (found, wanted) => String(found) !== wanted,
  '~': (found, wanted) => String(found).toLowerCase().includes(wanted.toLowerCase()),
  '>': (found, wanted) => Number(found) > Number(wanted),
  '>=': (found, wanted) => Number(found) >= Number(wanted),
  '<': (found, wanted) => Number(found) < Number(wanted),
  '<=': (found, wanted) => Number(found) <= Number(wanted),
}
const PART = /([\w.]+)(!=|>=|<=|=|~|>|<)("[^"]*"|\S*)|"([^"]*)"|(\S+)/g
const HEADS = ['index', 'term', 'timestamp', 'transactionId', 'headers', 'data']

/**
 * What the page's filter says, as a function; all of its parts have to hold. A word, or `"some words"`, is looked for in the data, whatever
 * their case. `path=value` compares: `term=3`, `headers.type=order`, `data.total>100`, `data.name~ann`. No program is run.
 */
export function filterOf(text: string): (entry: Entry<unknown>) => boolean {
  const tests = [...text.matchAll(PART)].map(([, path, operator, value, quoted, word]) =>
    path === undefined ? contains(quoted ?? word ?? '') : compares(path, operator!, value!),
  )
  return entry => {
    let told: string | undefined
    const asText = () => (told ??= textOf(entry.data).text.toLowerCase())
    return tests.every(test => test(entry, asText))
  }
}

function contains(word: string): Test {
  const wanted = word.toLowerCase()
  return (_, text) => text().includes(wanted)
}

function compares(path: string, operator: string, value: string): Test {
  const [head = '', ...names] = path.split('.')
  if (!HEADS.includes(head)) throw new Refusal(400, `A filter knows ${HEADS.join(', ')}; got '${path}'.`)
  const wanted = value.replace(/^"(.*)"$/, '$1')
  const compare = COMPARISONS[operator]!
  return entry => {
    const found = valueAt(entry, head, names)
    return found !== undefined && compare(found, wanted)
  }
}

/** JSON that is stored as bytes or text is looked into as well. */
function valueAt(entry: Entry<unknown>, head: string, names: readonly string[]): unknown {
  let value: unknown = entry[head as keyof Entry<unknown>]
  if (head === 'data' && names.length > 0 && (typeof value === 'string' || value instanceof Uint8Array))
    value = parsed(textOf(value).text)
  for (const name of names) {
    if (typeof value !== 'object' || value === null || !Object.hasOwn(value, name)) return undefined
    value = (value as Record<string, unknown>)[name]
  }
  return value
}

function parsed(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch {
    return undefined // No JSON: it has no members to compare.
  }
}
