/** Returns a proxy that overrides some methods. Other methods are bound to `target` so that private fields work. */
export function overriding<T extends object>(target: T, overrides: Partial<T>): T {
  const bound = new Map<PropertyKey, unknown>()
  return new Proxy(target, {
    get(_, name) {
      if (Object.hasOwn(overrides, name)) return overrides[name as keyof T]
      const value = Reflect.get(target, name, target) as unknown
      if (typeof value !== 'function' || name === 'constructor') return value
      if (!bound.has(name)) bound.set(name, (value as (...args: unknown[]) => unknown).bind(target))
      return bound.get(name)
    },
  })
}
