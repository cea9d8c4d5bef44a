import { type ReaderConfig, WalReaderImpl } from '../api/reader.js'
import { logClosed } from '../core/errors.js'
import type { Wal } from '../core/types.js'
import type { Replication } from './replication.js'
import type { PromoteOptions, StandbyReplication } from './types.js'

/** What a reader of a copy does beside reading. */
export interface StandbyParts {
  replication: Replication
  /** Ends the replication and lets go of the directory. */
  release: () => Promise<void>
  /** Throws where the options will not do, with nothing changed. */
  promotion: (options: PromoteOptions) => () => Promise<Wal<unknown, never>>
}

/** What `standbyWal` gives: a follower of the copy that also keeps it up to date. */
export class StandbyReader extends WalReaderImpl<unknown> {
  readonly #config: StandbyParts
  #ending: Promise<unknown> | undefined

  constructor(reader: ReaderConfig<unknown>, parts: StandbyParts) {
    super(reader)
    this.#config = parts
  }

  get replication(): StandbyReplication {
    return this.#config.replication
  }

  override async close(): Promise<void> {
    this.#ending ??= this.#close()
    await this.#ending
    await super.close()
  }

  async #close(): Promise<void> {
    await super.close()
    await this.#config.release()
  }

  async promote(options: PromoteOptions = {}): Promise<Wal<unknown, never>> {
    if (this.#ending !== undefined) throw logClosed(this.directory)
    const promoted = this.#promote(this.#config.promotion(options))
    this.#ending = promoted.catch(() => undefined)
    return promoted
  }

  /** What was received is durable before the reader is closed, so that nothing is missing of what it might still have shown. */
  async #promote(promote: () => Promise<Wal<unknown, never>>): Promise<Wal<unknown, never>> {
    const promoting = promote()
    await super.close()
    return promoting
  }
}
