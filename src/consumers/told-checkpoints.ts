import type { CheckpointStore, Position, StoredCheckpoint } from '../core/backend.js'

/** Told of what was stored under a name, after it is on stable storage; undefined: it was removed. */
export type ToldOfCheckpoint = (name: string, stored: { logId: string; position: Position } | undefined) => void

/** Checkpoints that somebody else is told of: whoever copies the log, so that its consumers can go on in the copy. */
export class ToldCheckpoints implements CheckpointStore {
  readonly #store: CheckpointStore
  readonly #tell: ToldOfCheckpoint

  constructor(store: CheckpointStore, tell: ToldOfCheckpoint) {
    this.#store = store
    this.#tell = tell
  }

  list(): readonly string[] {
    return this.#store.list()
  }

  placeOf(name: string): string {
    return this.#store.placeOf(name)
  }

  load(name: string): StoredCheckpoint {
    return this.#store.load(name)
  }

  async store(
    name: string,
    checkpoint: { logId: string; position: Position },
    options: { replace: boolean },
  ): Promise<void> {
    await this.#store.store(name, checkpoint, options)
    this.#tell(name, checkpoint)
  }

  async remove(name: string): Promise<void> {
    await this.#store.remove(name)
    this.#tell(name, undefined)
  }

  release(name: string): Promise<void> {
    return this.#store.release(name)
  }
}
