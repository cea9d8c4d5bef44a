import { viewStartName } from '../checkpoints/name.js'
import type { CheckpointReader, CheckpointStore, ConsumerPosition } from '../common/backend/checkpoint-store.js'
import type { ReadableLog } from '../common/backend/log.js'
import type { History } from '../common/history.js'
import type { ViewStarts } from '../common/internals.js'
import { positionAt } from '../common/position.js'
import { isWorking } from '../common/status.js'
import { settled } from '../util/promises.js'
import { loadPosition } from './stored-position.js'

interface ViewStartsConfig {
  log: ReadableLog<unknown>
  history: History
  store: CheckpointStore | undefined
  openStarts?: () => Promise<CheckpointStore>
  readCheckpoints?: (() => Promise<CheckpointReader>) | undefined
}

/** Keeps each start in the checkpoint store, under a name that no consumer can have. */
export class StoredViewStarts implements ViewStarts {
  readonly #config: ViewStartsConfig
  /** The store allows one call for a name at a time. */
  #writes = Promise.resolve()

  constructor(config: ViewStartsConfig) {
    this.#config = config
  }

  /** Resolves once the calls of record() that were made so far have ended. */
  get settled(): Promise<void> {
    return this.#writes
  }

  async load(view: string): Promise<ConsumerPosition | undefined> {
    const { store, readCheckpoints } = this.#config
    return loadPosition(this.#config, viewStartName(view), (await readCheckpoints?.()) ?? store!)
  }

  async list(): Promise<ConsumerPosition[]> {
    const { store, readCheckpoints } = this.#config
    const from = (await readCheckpoints?.()) ?? store!
    const views = (await from.listStartedViews?.()) ?? []
    return views.flatMap(view => {
      const start = loadPosition(this.#config, viewStartName(view), from)
      return start === undefined ? [] : { ...start, name: view }
    })
  }

  async record(view: string, index: number): Promise<void> {
    const { log, history, openStarts } = this.#config
    if (!isWorking(log)) return
    const name = viewStartName(view)
    const record = { logId: history.logId, position: positionAt(index, history.epochs) }
    const write = async () => {
      const store = this.#config.store ?? (await openStarts!())
      await store.store(name, record, { replace: true, takeOver: true }).finally(() => store.release(name))
    }
    const written = this.#writes.then(write)
    this.#writes = settled(written)
    // A follower may have no write access, and must work without it.
    await (log.follower === undefined ? written : this.#writes)
  }

  async copy({ name, index, loss }: ConsumerPosition): Promise<void> {
    const { log } = this.#config
    await this.record(name, loss === undefined ? Math.min(index, log.lastIndex) : 0)
  }
}
