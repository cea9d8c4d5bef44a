const originals = /* @__PURE__ */ new WeakMap<object, object>()

/** Replaces some members of `target`. Its other methods are bound to it, because they may use private fields. */
export function withOverrides<T extends object>(target: T, overrides: Partial<T>): T {
  const wrapper = new Proxy(target, {
    get(_, key) {
      if (Object.hasOwn(overrides, key)) return overrides[key as keyof T]
      const value = target[key as keyof T]
      return typeof value === 'function' && key !== 'constructor' ? value.bind(target) : value
    },
  })
  originals.set(wrapper, withoutOverrides(target))
  return wrapper
}

/** Returns the object behind any number of `withOverrides` wrappers. */
export function withoutOverrides<T extends object>(wrapper: T): T {
  return (originals.get(wrapper) as T | undefined) ?? wrapper
}
