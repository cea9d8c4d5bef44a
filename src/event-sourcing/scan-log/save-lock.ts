import type { FileLock, FileSystem } from '../../common/backend/file-system.js'
import { internalsOf, type WalInternals } from '../../common/internals.js'
import { lacksDescriptor } from '../../common/shortage.js'
import { withIoErrors } from '../../file-system/io-error.js'
import { nodeFileSystem } from '../../file-system/node.js'
import { makeDirectory } from '../../file-system/sync-parent.js'
import { bestEffort } from '../../util/promises.js'

/**
 * Lets one process at a time save in the directory of a follower's view. Nothing waits for it, because a rolling deploy stops
 * the old process only once the new one answers.
 */
export class SaveLock {
  /** Whether another process had the lock at the last attempt. */
  isTaken = false
  readonly #wal: WalInternals
  readonly #fs: FileSystem
  readonly #directory: string
  #lock: FileLock | undefined
  #isWanted = false
  #releasing: Promise<unknown> | undefined

  constructor(wal: object, directory: string) {
    this.#wal = internalsOf(wal)!
    this.#fs = this.#wal.fileSystem ?? nodeFileSystem
    this.#directory = directory
  }

  /** Rejects only for lack of a file descriptor. A view must also run where nothing can be locked. */
  async tryAcquire(): Promise<void> {
    this.#isWanted = true
    await this.#releasing
    try {
      this.#lock ??= await withIoErrors('locking', this.#directory, () => this.#take())
      this.isTaken = this.#lock === undefined
    } catch (error) {
      if (lacksDescriptor(error)) throw error
      this.isTaken = false
    }
    if (!this.#isWanted) this.release()
  }

  async #take(): Promise<FileLock | undefined> {
    if ((await this.#fs.stat(this.#directory)) === undefined) await makeDirectory(this.#fs, this.#directory)
    return this.#fs.lock(`${this.#directory}/lock`, '')
  }

  /** Releases it once the writes in progress have ended. close() waits for that. */
  release(): void {
    const { viewShutdown } = this.#wal.consumers
    const lock = this.#lock
    this.#lock = undefined
    this.#isWanted = false
    if (lock === undefined) return
    this.#releasing = bestEffort(viewShutdown.settled.then(() => lock.release()))
    viewShutdown.endAfter(this.#releasing)
  }
}
