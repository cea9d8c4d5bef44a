import { type FileHandle, open, stat } from 'node:fs/promises'
import { resolve } from 'node:path'
import { WalError } from '../../common/errors.js'
import { trimWal } from '../../extensions/admin/trim.js'
import { type InspectedLog, inspectedLog } from '../../extensions/inspector/source.js'
import type { UnreadableLog } from '../../extensions/inspector/unreadable.js'
import { nodeFileSystem } from '../../file-system/node.js'
import { MANIFEST_NAME } from '../../segments/model/name.js'
import { systemClock } from '../../util/clock.js'
import { orUndefined, withClosing } from '../../util/promises.js'
import { encodingNamed } from './open.js'
import { isUrl } from './run.js'
import type { StoredLog } from './stored-log.js'

/** Each attempt reads every segment header several times. */
const RETRY_MS = 2000

type Log = InspectedLog | UnreadableLog

/** Gives the inspector the log that is at a location now, also after a repair or a restore has replaced it. */
export class InspectSource {
  readonly #stored: StoredLog
  /** Undefined for a log in JetStream. */
  readonly #directory: string | undefined
  #log: Log | undefined
  /** Identifies the log. While the file is open, no other one can get its inode number. */
  #manifest: FileHandle | undefined
  #retryAt = 0
  #checking: Promise<Log> | undefined
  /** A change opens the log as a writer, which the page must not take for the service. */
  #changing: Promise<unknown> | undefined

  constructor(stored: StoredLog) {
    this.#stored = stored
    this.#directory = isUrl(stored.location) ? undefined : resolve(stored.location)
  }

  /** The first call rejects unless there is a log, which may be damaged. */
  current(): Promise<Log> {
    this.#checking ??= this.#check().finally(() => {
      this.#checking = undefined
    })
    return this.#checking
  }

  async close(): Promise<void> {
    await Promise.allSettled([this.#checking])
    await this.#release()
  }

  async #check(): Promise<Log> {
    await Promise.allSettled([this.#changing])
    const known = this.#log
    const isReplaced = await this.#isReplaced()
    if (known !== undefined && !isReplaced && !this.#needsRetry(known)) return known

    await this.#release()
    this.#manifest = await this.#withManifest(open)
    const log = await this.#follow().catch(error => this.#unreadable(error))
    this.#retryAt = systemClock.monotonic() + RETRY_MS
    // Another object would start the verification again.
    const isSame = known !== undefined && !isReplaced && problemOf(log) && problemOf(log) === problemOf(known)
    this.#log = isSame ? known : log
    return this.#log
  }

  #needsRetry(log: Log): boolean {
    return 'reader' in log ? log.reader.status !== 'open' : systemClock.monotonic() >= this.#retryAt
  }

  async #isReplaced(): Promise<boolean> {
    const known = await this.#manifest?.stat({ bigint: true })
    const found = await this.#withManifest(path => stat(path, { bigint: true }))
    return known?.ino !== found?.ino || known?.dev !== found?.dev
  }

  /** Undefined if the file is inaccessible, which the follower then reports. */
  async #withManifest<Result>(use: (path: string) => Promise<Result>): Promise<Result | undefined> {
    if (this.#directory === undefined) return undefined
    return orUndefined(use(resolve(this.#directory, MANIFEST_NAME)))
  }

  async #follow(): Promise<InspectedLog> {
    const stored = this.#stored
    const reader = await stored.follow(encodingNamed(await stored.encodingName()))
    return {
      ...inspectedLog(reader, stored.askWriter?.bind(stored, reader)),
      change: use => {
        const changing = stored.openForCheckpoints().then(wal => withClosing(wal, use))
        this.#changing = changing
        return changing
      },
      trim: this.#directory === undefined ? undefined : options => trimWal(stored.location, options),
    }
  }

  #unreadable(error: unknown): UnreadableLog {
    if (!(error instanceof WalError) || (this.#log === undefined && error.code !== 'WAL_CORRUPT')) throw error
    return {
      directory: this.#directory ?? this.#stored.location,
      fs: this.#directory === undefined ? undefined : nodeFileSystem,
      problem: error.message,
      verify: options => this.#stored.verify(options),
    }
  }

  async #release(): Promise<void> {
    await this.#manifest?.close()
    this.#manifest = undefined
    if (this.#log !== undefined && 'reader' in this.#log) await this.#log.reader.close()
  }
}

function problemOf(log: Log): string | undefined {
  return 'problem' in log ? log.problem : undefined
}
