import type { CheckpointStore, Position, StoredCheckpoint } from '../../core/backend.js'

/** The checkpoints of the consumers of a log in memory. */
export class MemoryCheckpoints implements CheckpointStore {
  readonly #stored = new Map<string, { logId: string; position: Position }>()

  list(): readonly string[] {
    return [...this.#stored.keys()]
  }

  placeOf(name: string): string {
    return `memory/${name}`
  }

  load(name: string): StoredCheckpoint {
    const found = this.#stored.get(name)
    return found === undefined ? { kind: 'missing' } : { kind: 'ok', ...found }
  }

  async store(name: string, checkpoint: { logId: string; position: Position }): Promise<void> {
    this.#stored.set(name, checkpoint)
  }

  async remove(name: string): Promise<void> {
    this.#stored.delete(name)
  }

  async release(): Promise<void> {}
}
