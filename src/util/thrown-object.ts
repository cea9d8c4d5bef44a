/**
 * Describes a thrown object that has no message, as in `Object without a message { status: 422 }`. The text is stored, and
 * outlasts an erasure. Anything but an error can be the record that has failed, whose `code` and field names are data.
 */
export function describeThrownObject(thrown: Record<string, unknown>, isError: boolean): string {
  const isStatus = (value: unknown) => typeof value === 'number' && /^[3-5]\d\d$/.test(String(value))
  const isCode = (value: unknown) => Number.isFinite(value) || (typeof value === 'string' && /^\w{1,40}$/.test(value))
  const kind = Object.getPrototypeOf(thrown)?.constructor?.name || 'Object'
  const codes = ['code', 'errno'].filter(name => isError && isCode(thrown[name]))
  const statuses = ['status', 'statusCode'].filter(name => isStatus(thrown[name]))
  const fields = [...codes, ...statuses].map(name => `${name}: ${thrown[name]}`).join(', ')
  const frame = isError && /^ +(at .*)/m.exec(String(thrown['stack']))?.[1]
  return [`${kind} without a message`, fields && `{ ${fields} }`, frame].filter(Boolean).join(' ')
}
