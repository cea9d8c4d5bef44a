// Checks for parsed data from a store or a server. A checksum shows that it is intact, but not who wrote it.

export type Check = (value: unknown) => boolean

/** An index, sequence, offset or size. */
export const isCount: Check = value => Number.isSafeInteger(value) && (value as number) >= 0
export const isNumber: Check = value => Number.isFinite(value)
export const isBoolean: Check = value => typeof value === 'boolean'
/** Unix milliseconds that a Date can hold. */
export const isTime: Check = value => isNumber(value) && Math.abs(value as number) <= 8.64e15

export function textOf(maxBytes: number): Check {
  return value => typeof value === 'string' && Buffer.byteLength(value) <= maxBytes
}

export function hexOf(digits: number): Check {
  return value => typeof value === 'string' && value.length === digits && /^[0-9a-f]*$/.test(value)
}

export function either(other: unknown, check: Check): Check {
  return value => value === other || check(value)
}

export function listOf(check: Check, minLength = 0): Check {
  return value => Array.isArray(value) && value.length >= minLength && value.every(check)
}

export function tupleOf(...checks: Check[]): Check {
  return value => Array.isArray(value) && value.length === checks.length && checks.every((check, i) => check(value[i]))
}

/** The fields of a shape that are counts. */
export function counts<K extends string>(...names: K[]): Record<K, Check> {
  return Object.fromEntries(names.map(name => [name, isCount])) as Record<K, Check>
}

/** The compiler demands a check for every field of `T`. */
export function shapeOf<T>(fields: Record<keyof T, Check>): Check {
  const checks = Object.entries<Check>(fields)
  return value =>
    typeof value === 'object' && value !== null && checks.every(([name, check]) => check(Reflect.get(value, name)))
}

/** Returns undefined for invalid JSON. */
export function parseJson(json: Buffer | string): unknown {
  try {
    return JSON.parse(json.toString())
  } catch {
    return undefined
  }
}

/** An http or https URL without credentials or a query, which errors may therefore show. */
export function isServerUrl(value: unknown): boolean {
  if (!URL.canParse(value as string)) return false
  const { protocol, username, password, search } = new URL(value as string)
  return /^https?:$/.test(protocol) && username + password + search === ''
}
