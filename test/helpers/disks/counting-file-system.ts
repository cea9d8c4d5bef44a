import type { File, FileSystem } from '../../../src/common/backend/file-system.js'
import { nodeFileSystem } from '../../../src/file-system/node.js'

/** Wraps a file system and counts calls by method and file, with keys such as `read segment`. */
export class CountingFileSystem {
  readonly fileSystem: FileSystem
  #calls = new Map<string, number>()
  #bytes = new Map<string, number>()

  constructor(inner: FileSystem = nodeFileSystem) {
    const count = (name: string, path: string) => this.#count(name, path)
    this.fileSystem = new Proxy(inner, {
      get: (fs, name: keyof FileSystem) => {
        const call = fs[name]
        if (typeof call !== 'function') return call
        return (...args: unknown[]) => {
          count(name, String(args[0]))
          const result = Reflect.apply(call, fs, args) as unknown
          if (name === 'openSync') return this.#wrap(result as File)
          if (name === 'open') return (result as Promise<File>).then(file => this.#wrap(file))
          return result
        }
      },
    })
  }

  clear(): void {
    this.#calls = new Map()
    this.#bytes = new Map()
  }

  /** Number of calls whose key matches. */
  calls(pattern: RegExp = /./): number {
    return sum(this.#calls, pattern)
  }

  /** Bytes requested by the reads and writes whose key matches. */
  bytes(pattern: RegExp): number {
    return sum(this.#bytes, pattern)
  }

  toString(): string {
    return [...this.#calls].map(([name, times]) => `${name}: ${times}`).join(', ')
  }

  #wrap(file: File): File {
    return new Proxy(file, {
      get: (target, name: keyof File) => {
        const call = target[name]
        if (typeof call !== 'function') return call
        return (...args: unknown[]) => {
          this.#count(name, target.path)
          const key = keyOf(name, target.path)
          if (/^(read|write)/.test(name)) this.#bytes.set(key, (this.#bytes.get(key) ?? 0) + Number(args[2]))
          return Reflect.apply(call, target, args) as unknown
        }
      },
    })
  }

  #count(name: string, path: string): void {
    const key = keyOf(name, path)
    this.#calls.set(key, (this.#calls.get(key) ?? 0) + 1)
  }
}

function keyOf(name: string, path: string): string {
  const file = path.split('/').at(-1)!
  return `${name} ${file.endsWith('.wal') || file === 'next.tmp' ? 'segment' : file}`
}

function sum(counted: ReadonlyMap<string, number>, pattern: RegExp): number {
  let total = 0
  for (const [key, n] of counted) if (pattern.test(key)) total += n
  return total
}
