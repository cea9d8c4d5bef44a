/** Replaces some members of `target`. Its other methods are bound to it, because they may use private fields. */
export function withOverrides<T extends object>(target: T, overrides: Partial<T>): T {
  return new Proxy(target, {
    get(_, key) {
      if (Object.hasOwn(overrides, key)) return overrides[key as keyof T]
      const value = target[key as keyof T]
      return typeof value === 'function' && key !== 'constructor' ? value.bind(target) : value
    },
  })
}
