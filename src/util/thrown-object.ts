/** These classify a failure. Any other value can be the data that has failed, so only the name of its field is shown. */
const CODE_FIELDS = ['code', 'errno', 'status', 'statusCode']
const MAX_FIELDS = 8

/** Describes a thrown object that has no message, as in `Object without a message { status: 422, body }`. */
export function describeThrownObject(thrown: Record<string, unknown>): string {
  const isCode = (value: unknown) => Number.isFinite(value) || (typeof value === 'string' && /^\w{1,40}$/.test(value))
  const kind = thrown.constructor?.name || 'Object'
  const codes = CODE_FIELDS.filter(name => isCode(thrown[name]))
  const names = Symbol.iterator in thrown ? [] : Object.keys(thrown)
  const others = names.filter(name => /^[a-z_]{1,30}$/i.test(name) && !codes.includes(name)).slice(0, MAX_FIELDS)
  const fields = [...codes.map(name => `${name}: ${thrown[name]}`), ...others].join(', ')
  const frame = /^ +(at .*)/m.exec(String(thrown['stack']))?.[1]
  return [`${kind} without a message`, fields && `{ ${fields} }`, frame].filter(Boolean).join(' ')
}
