import type { File, FileSystem } from '../../src/common/backend/file-system.js'

interface Read {
  position: number
  length: number
}

/** Records, and optionally blocks, asynchronous reads of segment files. */
export class WatchedReads {
  readonly fileSystem: FileSystem
  reads: Read[] = []
  /** The memory that was read into. */
  readonly buffers = new Set<ArrayBufferLike>()
  /** Number of reads in flight. */
  pending = 0
  #gate: Promise<void> | undefined
  #minBytes = 0
  #open: (() => void) | undefined

  constructor(fs: FileSystem) {
    const open = async (...args: Parameters<FileSystem['open']>) => {
      const file = await fs.open(...args)
      return args[0].endsWith('.wal') ? this.#watch(file) : file
    }
    this.fileSystem = withOverrides(fs, { open })
  }

  get bytes(): number {
    return this.reads.reduce((sum, { length }) => sum + length, 0)
  }

  /** Blocks reads of at least `minBytes` until `release()`. */
  hold(minBytes = 0): void {
    this.#minBytes = minBytes
    this.#gate = new Promise(resolve => {
      this.#open = resolve
    })
  }

  /** Lets new reads pass. Those that are blocked already wait until the returned function is called. */
  holdOnlyPending(): () => void {
    this.#gate = undefined
    return this.#open!
  }

  release(): void {
    this.#open?.()
    this.#gate = undefined
  }

  #watch(file: File): File {
    const read = async (...args: Parameters<File['read']>) => {
      this.reads.push({ position: args[3], length: args[2] })
      this.buffers.add(args[0].buffer)
      this.pending++
      try {
        if (args[2] >= this.#minBytes) await this.#gate
        return await file.read(...args)
      } finally {
        this.pending--
      }
    }
    return withOverrides(file, { read })
  }
}

function withOverrides<T extends object>(target: T, overrides: Partial<T>): T {
  return new Proxy(target, {
    get(_, key) {
      const value = overrides[key as keyof T] ?? target[key as keyof T]
      return typeof value === 'function' && !(key in overrides) ? value.bind(target) : value
    },
  })
}
