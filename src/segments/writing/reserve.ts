import { randomBytes } from 'node:crypto'
import type { Logger } from '../../core/types.js'
import { isNoSpace, isOutOfDescriptors } from '../../file-system/errno.js'
import { removeFile } from '../../file-system/remove-file.js'
import { writeAllFully } from '../../file-system/transfer.js'
import type { FileSystem } from '../../file-system/types.js'
import { RESERVE_NAMES } from '../model/name.js'
import { PublishDeclined } from './publish.js'

export interface ReserveConfig {
  fs: FileSystem
  directory: string
  /** 0: none is held. */
  bytes: number
  logger: Logger
}

/**
 * Space that a log holds back for the day when there is none: files of bytes that no file system can make smaller. Rewriting the
 * manifest in place needs space too where the file system copies on write, and so does the segment that recovery publishes. Whoever
 * makes room, opens the log or ends it in order gives up one file after the other until there is enough; not all at once, because
 * others on the same disk take what is free. Entries never get it, or nothing would be left for those. Not to have it harms nobody
 * before that day, so it is never synced, and an error of taking it is no error of the log.
 */
export class Reserve {
  readonly #config: ReserveConfig
  #isHeld = false

  constructor(config: ReserveConfig) {
    this.#config = config
  }

  /** Takes the space where it is not held, if there is some, and gives back what an earlier opening held beyond it. Never rejects. */
  async fill(): Promise<void> {
    const { fs, bytes, logger, directory } = this.#config
    if (this.#isHeld) return
    const share = Math.ceil(bytes / RESERVE_NAMES.length)
    try {
      for (const name of RESERVE_NAMES) {
        const path = `${directory}/${name}`
        const found = await fs.stat(path)
        if (found?.kind === 'file' && found.size === share) continue
        if (found?.kind === 'file') await fs.unlink(path)
        if (share > 0) await this.#write(path, share)
      }
      this.#isHeld = true
    } catch (error) {
      if (!isNoSpace(error) && !isOutOfDescriptors(error))
        logger.warn({ directory, error }, 'no space could be reserved; the log does without')
    }
  }

  async #write(path: string, bytes: number): Promise<void> {
    const { fs } = this.#config
    const file = await fs.open(path, 'create')
    try {
      const half = Math.ceil(bytes / 2)
      await writeAllFully(file, [randomBytes(half), randomBytes(bytes - half)], 0)
    } catch (error) {
      await fs.unlink(path).catch(() => undefined) // The first error tells; a file that is too short is replaced another time.
      throw error
    } finally {
      await file.close()
    }
  }

  /** Runs a call that makes room, or must not fail for want of it; again, with more of the reserve given up, while it finds no space. */
  async use<T>(call: () => Promise<T>): Promise<T> {
    for (;;) {
      try {
        return await call()
      } catch (error) {
        if (!wasRefusedSpace(error) || !(await this.#giveUpOne())) throw error
      }
    }
  }

  /** Whether there was one to give up. */
  async #giveUpOne(): Promise<boolean> {
    const { fs, directory, logger } = this.#config
    this.#isHeld = false
    for (const name of RESERVE_NAMES) {
      const path = `${directory}/${name}`
      try {
        if (!(await removeFile(fs, path))) continue
        // Space that a file system frees with its next transaction is there once that is on the disk.
        await fs.syncDirectory(directory)
        logger.info({ path }, 'there is no space: some of what was reserved is given up')
        return true
      } catch (error) {
        logger.warn({ path, error }, 'the reserved space could not be given up')
      }
    }
    return false
  }
}

/** As Node names them, and the simulated file system. */
const SYNCS: ReadonlySet<string> = new Set(['fsync', 'fdatasync', 'sync', 'syncDirectory'])

/** A call was refused for want of space, with nothing changed. After a sync that says so nobody can know what was. */
export function wasRefusedSpace(error: unknown): boolean {
  const cause = error instanceof PublishDeclined ? error.cause : error
  return isNoSpace(cause) && !SYNCS.has((cause as NodeJS.ErrnoException).syscall ?? '')
}
