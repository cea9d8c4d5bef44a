import { decodeData, lineInputOf } from '../../codec/encodings/encoding.js'
import { hasRetention } from '../../core/capabilities.js'
import { withoutDepthLimit } from '../../core/depth.js'
import { WalError } from '../../core/errors.js'
import { invalidOption } from '../../core/validate.js'
import { OldStates } from './old-states.js'
import { FIRST_MARK, type Mark, type Part, sizeOfMark, toParts, VERSION } from './records.js'
import type { KeyedItem } from './state.js'
import { StoreLog } from './store-log.js'
import { TimeSlice } from './time-slice.js'
import type { Item } from './value.js'

const MAX_PART_SIZE = 128 * 1024
/** JSON takes up to 6 bytes for each unit of `Item.size`. The rest is for an encoding that wraps it. */
const BYTES_PER_SIZE = 16
/** Leaves room for a mark, which cannot be cut. */
const MIN_ENTRY_BYTES = 64 * 1024

/** Writes parts and marks. */
export class Changelog extends StoreLog {
  readonly oldStates = new OldStates(this)
  #lastIndex = this.log.lastIndex
  /** Items up to this total size fit into one entry, whatever they contain. */
  readonly #safeSize = this.log.sizeLimits.maxEntryBytes / BYTES_PER_SIZE

  /** Throws WAL_INVALID_OPTION unless the log was opened with options that can keep a state. */
  assertSuitable(): void {
    const { name, encoding, sizeLimits } = this.log
    if (hasRetention(this.log))
      throw invalidOption(`The changelog in ${name} must not have 'retention'. The store deletes old entries itself`)
    if (sizeLimits.maxEntryBytes < MIN_ENTRY_BYTES)
      throw invalidOption(
        `The changelog in ${name} needs a maxEntryBytes of ${MIN_ENTRY_BYTES} or more, got ${sizeLimits.maxEntryBytes}`,
      )

    const part: Part = { stateStore: VERSION, changes: [['a', { b: [0.1, 'é', true, null] }], ['c']] }
    try {
      for (const record of [part, FIRST_MARK]) this.#assertRoundTrip(record)
    } catch (cause) {
      const message = `The encoding '${encoding.name}' of ${name} cannot store the records of a state store. Create the changelog with { encoding: json() }, without a schema or upcast.`
      throw new WalError('WAL_INVALID_OPTION', message, { cause })
    }
  }

  #assertRoundTrip(record: Part | Mark): void {
    const decoded = decodeData(this.log.encoding, Buffer.from(this.log.encode(record)), 1)
    if (JSON.stringify(decoded) !== JSON.stringify(record)) throw new Error('A record was read back changed.')
  }

  /** Refuses a value in its own transaction. Later, it would fail a commit that others share. */
  assertFits(key: string, { value, size }: Item): void {
    if (size <= this.#safeSize) return
    try {
      withoutDepthLimit(() => this.log.encode({ stateStore: VERSION, changes: [[key, value]] } satisfies Part))
    } catch (error) {
      if ((error as WalError).code !== 'WAL_ENTRY_TOO_LARGE') throw error
      const message = `The value of '${key}' exceeds the changelog's maxEntryBytes (${this.log.sizeLimits.maxEntryBytes}). Spread it over several keys, or raise the option.`
      throw new WalError('WAL_ENTRY_TOO_LARGE', message, { key })
    }
  }

  /** Appends the items and then the mark. Resolves with their total size once they are durable. */
  async write(items: Iterable<KeyedItem>, mark: Mark): Promise<number> {
    const size = await this.appendParts(items)
    await this.#append(mark)
    await this.sync()
    return size + sizeOfMark(mark)
  }

  /** Resolves with their total size, before they are durable. */
  async appendParts(items: Iterable<KeyedItem>): Promise<number> {
    const slice = new TimeSlice()
    let total = 0
    for (const { part, size } of toParts(items, Math.min(MAX_PART_SIZE, this.#safeSize))) {
      if (slice.isOver) await slice.next()
      await this.#append(part)
      total += size
    }
    return total
  }

  async #append(record: Part | Mark): Promise<void> {
    const { log } = this
    while (this.mustDrain) await this.wait(log.drained())
    if (log.lastIndex !== this.#lastIndex) throw changedByOthers(log.name)
    this.#lastIndex = this.#accept(record)
  }

  /** set() has refused whatever JSON would change, so json() need not walk every value again. */
  #accept(record: Part | Mark): number {
    const { log } = this
    const input = lineInputOf(log.encoding)
    if (input?.as !== 'json' || input.validate !== undefined) return withoutDepthLimit(() => log.accept(record))
    return log.acceptEncoded([{ data: Buffer.from(JSON.stringify(record)) }]).lastIndex
  }
}

export function changedByOthers(logName: string): WalError {
  const message = `Other code has appended to or truncated the changelog in ${logName}, which only its state store may change. Remove that code, then close and reopen the store.`
  return new WalError('WAL_MISMATCH', message)
}
