/** For a value that the caller can do without: a failure counts as a missing value. `orUndefined` is for promises. */
export function tryGet<T>(get: () => T): T | undefined {
  try {
    return get()
  } catch {
    return undefined
  }
}
