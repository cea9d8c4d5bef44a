/** Wraps the number 1 in `depth` containers. */
export function nested(depth: number, wrap: (member: unknown, level: number) => unknown = a => ({ a })): unknown {
  let value: unknown = 1
  for (let level = 0; level < depth; level++) value = wrap(value, level)
  return value
}

/** JSON text of any depth, which JSON.stringify() could not write. */
export function nestedJson(depth: number): string {
  return `${'['.repeat(depth)}1${']'.repeat(depth)}`
}
