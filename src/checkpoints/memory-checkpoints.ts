import type { CheckpointRecord, CheckpointStore, StoredCheckpoint } from '../common/backend/checkpoint-store.js'

/** Checkpoints that no other process sees, and that end with the log object. */
export class MemoryCheckpoints implements CheckpointStore {
  readonly #records = new Map<string, CheckpointRecord>()

  list(): readonly string[] {
    return [...this.#records.keys()]
  }

  locate(name: string): string {
    return `memory:${name}`
  }

  load(name: string): StoredCheckpoint {
    const record = this.#records.get(name)
    return record === undefined ? { kind: 'missing' } : { kind: 'ok', ...record }
  }

  async store(name: string, record: CheckpointRecord): Promise<void> {
    this.#records.set(name, record)
  }

  async remove(name: string): Promise<void> {
    this.#records.delete(name)
  }

  async release(): Promise<void> {}
}
