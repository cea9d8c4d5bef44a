import type { CheckpointRecord, StoredCheckpoint } from '../common/backend/checkpoint-store.js'
import type { FileSystem } from '../common/backend/file-system.js'
import { WalError } from '../common/errors.js'
import { succeeds } from '../util/promises.js'
import { CheckpointDirectory } from './checkpoint-directory.js'
import { readCheckpoint } from './checkpoint-file.js'

/**
 * The last write to each path by any log of this process. Two followers here have their timers in step, so without a
 * queue both would pass each check before either has written.
 */
const lastWrites = new WeakMap<FileSystem, Map<string, Promise<unknown>>>()

/**
 * The checkpoints in the `directory` of a consumer. No lock protects them, so each write first checks that no other process
 * has advanced the checkpoint. Of two that run one consumer, the slower one stops.
 *
 * The check and the write are not atomic. If two processes pass it at the same instant, a later write detects them.
 */
export class OwnDirectory extends CheckpointDirectory {
  readonly #fs: FileSystem
  /** By name, the highest index that the file can have without another process. */
  readonly #expected = new Map<string, number>()

  constructor(fs: FileSystem, directory: string) {
    super(fs, directory)
    this.#fs = fs
  }

  override load(name: string): StoredCheckpoint {
    const found = super.load(name)
    if (found.kind === 'unusable') this.#expected.delete(name)
    else this.#expected.set(name, found.kind === 'ok' ? found.position.index : 0)
    return found
  }

  override store(
    name: string,
    record: CheckpointRecord,
    options: { replace: boolean; takeOver?: boolean; isSeek?: boolean },
  ): Promise<void> {
    return this.#inTurn(this.locate(name), async () => {
      const { index } = record.position
      if (!options.takeOver) this.#assertNotAdvanced(name, record.logId)
      // A write that fails leaves the old or the new position.
      this.#expected.set(name, options.takeOver ? Infinity : Math.max(index, this.#expected.get(name) ?? Infinity))
      await super.store(name, record, options)
      this.#expected.set(name, index)
    })
  }

  /** A lower index proves nothing, because a read falls back to the older slot if the newer one is damaged. */
  #assertNotAdvanced(name: string, logId: string): void {
    const path = this.locate(name)
    const found = readCheckpoint(this.#fs, path)
    if (found.kind !== 'ok' || found.logId !== logId) return
    if (found.position.index <= (this.#expected.get(name) ?? Infinity)) return
    const message = `Another process has advanced the checkpoint of consumer '${name}' in ${path}. Stop any other consumer with this name and directory, then reopen this one.`
    throw new WalError('WAL_CONSUMER_ACTIVE', message)
  }

  #inTurn(path: string, write: () => Promise<void>): Promise<void> {
    const writes = lastWrites.get(this.#fs) ?? new Map<string, Promise<unknown>>()
    lastWrites.set(this.#fs, writes)
    const written = (writes.get(path) ?? Promise.resolve()).then(write)
    const settled: Promise<unknown> = succeeds(written).then(() => writes.get(path) === settled && writes.delete(path))
    writes.set(path, settled)
    return written
  }
}

/** For the final checkpoints of a log. A consumer that has moved to another process does not make close() fail. */
export function ignoreConflict(error: WalError): void {
  if (error.code !== 'WAL_CONSUMER_ACTIVE') throw error
}
