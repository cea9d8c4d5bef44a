import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import type { File, FileSystem, OpenMode } from '../../../src/common/backend/file-system.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { nodeFileSystem } from '../../../src/file-system/node.js'
import fc from '../../helpers/fast-check.js'
import { IS_LINUX, IS_WINDOWS } from '../../helpers/platform.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

/** Few names, so that operations often conflict. */
const name = fc.constantFrom('a', 'b', 'd', 'd/a', 'd/e', 'a/x', 'no/x')
const handle = fc.nat(2)
const position = fc.nat(6000)
const length = fc.nat(6000)

const step = fc.oneof(
  fc.tuple(fc.constant('open'), name, fc.constantFrom<OpenMode>('create', 'create', 'write', 'read')),
  fc.tuple(fc.constantFrom('list', 'stat', 'createDirectory', 'unlink', 'syncDirectory'), name),
  fc.tuple(fc.constantFrom('rename', 'link'), name, name),
  fc.tuple(fc.constantFrom('write', 'read', 'readSync'), handle, position, length),
  fc.tuple(fc.constant('truncate'), handle, length),
  fc.tuple(fc.constantFrom('size', 'sync', 'close'), handle),
)
type Step = typeof step extends fc.Arbitrary<infer T> ? T : never

/** A file system under comparison, with up to three open files. */
class OperationRunner {
  readonly #fs: FileSystem
  readonly #directory: string
  readonly #open: File[] = []
  #letter = 0

  constructor(fs: FileSystem, directory: string) {
    this.#fs = fs
    this.#directory = directory
  }

  /** Returns the result of the step, or its error code. */
  async play(step: Step): Promise<unknown> {
    try {
      return await this.#do(step)
    } catch (error) {
      // The simulation uses the codes of Linux. POSIX allows others, such as EPERM for unlinking a directory on macOS.
      return IS_LINUX ? (error as NodeJS.ErrnoException).code : 'failed'
    }
  }

  async end(): Promise<void> {
    for (const file of this.#open) await file.close()
  }

  async #do([kind, first, second, third]: Step): Promise<unknown> {
    if (typeof first === 'string') return this.#onNames(kind, first, second)
    const file = this.#open[first % Math.max(1, this.#open.length)]
    return file && this.#onFile(file, kind, Number(second), Number(third))
  }

  async #onNames(kind: string, name: string, second: unknown): Promise<unknown> {
    const path = join(this.#directory, name)
    switch (kind) {
      case 'open':
        if (this.#open.length >= 3) await this.#open.shift()?.close()
        this.#open.push(await this.#fs.open(path, second as OpenMode))
        return 'opened'
      case 'list':
        return (await this.#fs.list(path)).sort()
      case 'stat': {
        const stat = await this.#fs.stat(path)
        return stat?.kind === 'directory' ? 'directory' : stat
      }
      case 'rename':
      case 'link':
        return this.#fs[kind](path, join(this.#directory, String(second)))
      default:
        return this.#fs[kind as 'createDirectory' | 'unlink' | 'syncDirectory'](path)
    }
  }

  async #onFile(file: File, kind: string, first: number, second: number): Promise<unknown> {
    switch (kind) {
      case 'write':
        return file.write(Buffer.alloc(second, 65 + (this.#letter++ % 26)), 0, second, first)
      case 'read':
      case 'readSync': {
        const buffer = Buffer.alloc(second)
        return [await file[kind](buffer, 0, second, first), buffer.toString('latin1')]
      }
      case 'truncate':
        return file.truncate(first)
      default:
        return file[kind as 'size' | 'sync' | 'close']()
    }
  }
}

// The simulation models POSIX semantics, which Windows does not have.
test.skipIf(IS_WINDOWS)('the simulation returns the same results as the real file system', async () => {
  await fc.assert(
    fc.asyncProperty(fc.array(step, { minLength: 5, maxLength: 40 }), async steps => {
      const directory = tempDirectory('diff')
      const simulation = new SimulatedFileSystem()
      await simulation.createDirectory('/work')
      const real = new OperationRunner(nodeFileSystem, directory)
      const simulated = new OperationRunner(simulation, '/work')
      try {
        for (const step of steps) expect([step, await simulated.play(step)]).toEqual([step, await real.play(step)])
      } finally {
        await real.end()
        rmSync(directory, { recursive: true })
      }
    }),
    { numRuns: 300 },
  )
})
