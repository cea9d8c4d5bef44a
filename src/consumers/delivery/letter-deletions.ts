import type { Log, Position, ReadableLog } from '../../core/backend.js'
import { findVersions, isDeletion } from '../../core/deletions.js'
import { copyEntryOptions } from '../../core/entry.js'
import { isErased } from '../../core/erased.js'
import { WalError } from '../../core/errors.js'
import type { WalInternals } from '../../core/internals.js'
import { DELETION_HEADER, SOURCE_LOG_HEADER } from '../../core/letter-headers.js'
import { formatPosition, parseEntryId } from '../../core/position.js'
import type { Encoding, Entry, EntryInput } from '../../core/types.js'
import { withClosing } from '../../util/promises.js'
import type { Deletions } from '../state/reader.js'
import type { ConsumerState } from '../state/state.js'

/**
 * Repeats the deletions of a consumer's log in its dead-letter log.
 *
 * 1. `DeadLetters` stores no entry that is deleted already.
 * 2. A run calls delete() when it reads a deletion, before its checkpoint or hint can pass that entry. `DeadLetters`
 *    first waits for the letters that passed step 1 before the deletion was committed.
 *
 * After a crash, the run reads the deletion again, so no request needs to be stored.
 */
export class LetterDeletions<T> {
  readonly #state: ConsumerState<T>
  readonly #target: WalInternals
  #hasWarned = false

  constructor(state: ConsumerState<T>, target: WalInternals) {
    this.#state = state
    this.#target = target
  }

  /** Durably deletes the letters that precede each deletion. Resolves to false if it must be called again. */
  async delete(deletions: Deletions): Promise<boolean> {
    const { log, shared } = this.#target
    await shared?.catchUp()
    if (log.committedIndex < log.firstIndex) return true

    // Some logs have a deletion in every entry, so one query covers all keys.
    const hasLetters = (key: string) => {
      const { first, last } = versionsOf(log, key)
      return first <= last
    }
    for (const key of await log.keyIndex.query(() => [...deletions.keys()].filter(hasLetters)))
      if (!(await this.#deleteUnlessChanged(key, deletions.get(key)!))) return false
    return true
  }

  /** Resolves to false if another consumer or retention has changed the key's letters meanwhile. */
  async #deleteUnlessChanged(key: string, deletion: Position): Promise<boolean> {
    const { log, shared } = this.#target
    const versions = () => log.keyIndex.query(() => versionsOf(log, key))
    const { first, last } = await versions()
    try {
      await this.#deleteLetters(key, deletion, last)
      return true
    } catch (error) {
      const { code } = Object(error)
      if (code === 'WAL_BATCH_TOO_LARGE' || code === 'WAL_ENTRY_TOO_LARGE') {
        const message = `The entries of key '${key}' that must stay in ${log.name} do not fit in one batch. Raise the size limits of that log. Or save those entries elsewhere, and delete the key there.`
        throw new WalError(code, message, { key, cause: error })
      }
      if (code !== 'WAL_WRONG_EXPECTED_VERSION' && code !== 'WAL_TRUNCATED') throw error
      await (shared?.catchUp() ?? log.committed(log.lastIndex))
      const now = await versions()
      if (now.first === first && now.last === last) throw error
      return false
    }
  }

  async #deleteLetters(key: string, deletion: Position, expectedVersion: number): Promise<void> {
    const survivors = await this.#findSurvivors(key, deletion)
    if (survivors === undefined) return

    // A deletion cannot pick entries, so the letters that survive are appended again in the same atomic batch.
    const [first, ...rest] = survivors
    const batch: EntryInput<Uint8Array>[] =
      first === undefined
        ? [{ data: await this.#payloadFor(deletion), key, deletes: 'key', expectedVersion }]
        : [{ ...first, deletes: 'earlier', expectedVersion }, ...rest]

    await secureDeletion(this.#state.log, deletion.index)
    // truncateAfter() may have taken the deletion back.
    if (!this.#state.history.isValidPosition(formatPosition(deletion))) return

    const { log, shared } = this.#target
    if (shared !== undefined) return void (await shared.appendEncoded(batch))
    const { lastIndex } = (log as unknown as Log<unknown>).acceptEncoded(batch)
    await (log.supports.waitForDurable ? log.durable(lastIndex) : log.committed(lastIndex))
  }

  /** Returns undefined if the deletion covers none of the key's letters. */
  #findSurvivors(key: string, deletion: Position): Promise<EntryInput<Uint8Array>[] | undefined> {
    // A letter that a repair has lost needs neither a deletion nor a copy.
    const options = { key, from: 'start', live: false, raw: true, skipGaps: true } as const
    return withClosing(this.#target.log.cursor(options), async cursor => {
      const survivors: EntryInput<Uint8Array>[] = []
      let coversAny = false
      for (let chunk = await cursor.next(); chunk !== undefined; chunk = await cursor.next()) {
        for (const letter of chunk as Iterable<Entry<Buffer>>) {
          if (await this.#covers(deletion, letter)) coversAny = true
          else survivors.push({ ...copyEntryOptions(letter), data: letter.data })
        }
      }
      return coversAny ? survivors : undefined
    })
  }

  /** Whether the letter is certainly a copy of an entry that this log had before the deletion. */
  async #covers(deletion: Position, letter: Entry<Buffer>): Promise<boolean> {
    const { headers = {} } = letter
    const { name, history } = this.#state
    const source = parseEntryId(headers['walrus-source-id'] ?? '', history.epochs)
    if (source === undefined || DELETION_HEADER in headers) return false

    // After a truncation or a restore, an entry of an earlier epoch can have a higher index.
    if (source.epochId === deletion.epochId) return source.index < deletion.index
    if (history.epochs.some(({ id }) => id === source.epochId)) return source.epochCounter < deletion.epochCounter
    // The log forgets an epoch once its entries are removed.
    if (headers[SOURCE_LOG_HEADER] === history.logId && source.epochCounter <= deletion.epochCounter) return true

    if (headers['walrus-consumer'] !== name) return false
    // A copy or a repair has a new id and new epochs, but the same entries.
    const stored = await this.#read(source.index)
    const isSame = stored?.timestamp === letter.timestamp && (isErased(stored) || stored.data.equals(letter.data))
    if (isSame) return source.index < deletion.index
    this.#warnOfKept(letter)
    return false
  }

  #warnOfKept({ index }: Entry<Buffer>): void {
    const error = `Entry ${index} of ${this.#target.log.name} names this consumer, but comes from another log or history. If its key is the one that was deleted, delete that key there too`
    if (!this.#hasWarned) this.#state.warn({ error }, 'a deletion has left a dead letter', 'error')
    this.#hasWarned = true
  }

  /** The payload of `deleteKey()` suits the readers of the letters. That of any other entry must not be copied. */
  async #payloadFor({ index }: Position): Promise<Uint8Array> {
    const { log } = this.#target
    const stored = canCopyBytes(this.#state.log, log) ? await this.#read(index) : undefined
    return stored && isDeletion(stored) && !isErased(stored) ? stored.data : emptyPayload(log.encoding)
  }

  /** Returns undefined if the consumer's log does not have that index. */
  async #read(index: number): Promise<Entry<Buffer> | undefined> {
    const { log } = this.#state
    try {
      return (await log.getStored([index], 1))[0]
    } catch (error) {
      if (index < log.firstIndex || index > log.committedIndex) return undefined
      throw error
    }
  }
}

/** Whether `target` can store the payloads of `source` as they are. */
export function canCopyBytes(source: ReadableLog<unknown>, target: ReadableLog<unknown>): boolean {
  return [source.encoding.name, 'bytes'].includes(target.encoding.name)
}

/** Otherwise, power loss could undo a deletion for which a dead letter was left out or deleted. */
export async function secureDeletion(log: ReadableLog<unknown>, index: number): Promise<void> {
  if (log.durableIndex < index) await log.syncCommitted?.()
}

function versionsOf({ keyIndex, firstIndex, committedIndex }: ReadableLog<unknown>, key: string) {
  return findVersions(keyIndex, key, { firstIndex, lastIndex: committedIndex })
}

/** Either payload is read as `null` if the log's decoder rejects it. */
function emptyPayload({ name }: Encoding<never, unknown>): Uint8Array {
  return Buffer.from(name === 'json' ? 'null' : '')
}
