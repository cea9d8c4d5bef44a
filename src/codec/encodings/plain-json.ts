/*
 * Recognizes everyday JSON without building its value, which is several times faster than JSON.parse().
 *
 * The pattern follows the grammar of RFC 8259, but leaves out whatever is rare: indentation, deep nesting and long
 * numbers. Callers pass such text to JSON.parse(), so leaving out more is always safe. Accepting more is not.
 *
 * The first character decides between any two alternatives, so backtracking fails at once and the time stays linear.
 * Keep it so. The tests compare the pattern with JSON.parse() and run it on hostile input.
 */

/** Bounds the backtracking stack, which grows with the text. */
const MAX_LENGTH = 1 << 16
/** A regular expression cannot recurse, so the pattern doubles in size with each level. */
const MAX_DEPTH = 5

let pattern: RegExp | undefined

/** Exported for the test of its running time, which needs texts beyond MAX_LENGTH. */
export function compilePlainJson(): RegExp {
  const unescaped = String.raw`[^"\\\x00-\x1f]*`
  const escaped = String.raw`\\(?:["\\/bfnrt]|u[\da-fA-F]{4})`
  const string = `"${unescaped}(?:${escaped}${unescaped})*"`

  // A double preserves any 15 significant digits with a two-digit exponent.
  const number = String.raw`-?(?![\d.]{16})(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d\d?)?`
  const scalar = `${string}|${number}|true|false|null`

  // Each item is followed by a comma and another item, or by the closing bracket. One space may follow a colon or a
  // comma, because that is what Python writes.
  const object = (value: string) => String.raw`\{(?:${string}: ?(?:${value})(?:, ?(?=")|(?=\})))*\}`
  const array = (value: string) => String.raw`\[(?:(?:${value})(?:, ?(?![\] ])|(?=\])))*\]`

  let value = scalar
  for (let depth = 1; depth < MAX_DEPTH; depth++) value = `${scalar}|${object(value)}|${array(value)}`
  return new RegExp(`${object(value)}|${array(value)}`, 'y')
}

/**
 * Returns true only if the range is an object or array on one line that JSON.parse() accepts without rounding a number.
 * False means that the caller has to ask JSON.parse(). `text` may be valid UTF-8 that was decoded as Latin-1.
 */
export function isPlainJson(text: string, from = 0, to = text.length): boolean {
  if (to - from > MAX_LENGTH) return false
  pattern ??= compilePlainJson()
  pattern.lastIndex = from
  return pattern.test(text) && pattern.lastIndex === to
}
