/**
 * Like Object.assign(), but also for a name that a frozen prototype has, where an assignment throws. Use it to set the
 * `name` of an error, because an application may freeze Error.prototype against prototype pollution.
 */
export function defineFields<T extends object, Fields extends object>(target: T, fields: Fields): T & Fields {
  for (const [name, value] of Object.entries(fields))
    Object.defineProperty(target, name, { value, writable: true, enumerable: true, configurable: true })
  return target as T & Fields
}
