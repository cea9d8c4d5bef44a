import type { File, FileSystem } from './types.js'

/** Checks that the writer still owns the log directory. See segments/writing/ownership.ts. */
interface Guard {
  readonly isDue: boolean
  assert(): Promise<void>
}

/**
 * Wraps `fs` so that modifying calls fail once the writer has lost its directory, because the same paths may now belong
 * to another log. It does not detect that a file opened through it was replaced.
 */
export function guarded(fs: FileSystem, guard: Guard): FileSystem {
  const first =
    <Given extends unknown[], Result>(call: (...given: Given) => Promise<Result>) =>
    async (...given: Given): Promise<Result> => {
      await guard.assert()
      return call.apply(fs, given)
    }
  return withOwn(fs, {
    async open(path, mode, options) {
      if (mode === 'read') return fs.open(path, mode, options)
      await guard.assert()
      return guardedFile(await fs.open(path, mode, options), guard)
    },
    createDirectory: first(fs.createDirectory),
    rename: first(fs.rename),
    unlink: first(fs.unlink),
    link: first(fs.link),
  })
}

function guardedFile(file: File, guard: Guard): File {
  return withOwn(file, {
    async write(...given) {
      if (guard.isDue) await guard.assert()
      return file.write(...given)
    },
  })
}

/** Returns a view of `target` with some methods overridden. */
export function withOwn<T extends object>(target: T, own: Partial<T>): T {
  return new Proxy(target, {
    get(_, key) {
      const value = own[key as keyof T] ?? target[key as keyof T]
      return typeof value === 'function' && !(key in own) ? value.bind(target) : value
    },
  })
}
