import type { Epoch } from '../codec/record/format.js'
import { WalError } from '../core/errors.js'
import type { Archive } from './archive.js'
import { fenced } from './archive-errors.js'
import type { ArchiveCatalog, PendingObject } from './catalog.js'
import { objectName } from './names.js'
import { damageOf, type SealedObject, type Sealing, sealObject } from './object-encoding.js'
import { decodeObjectHeader, type ObjectHeader } from './object-header.js'
import type { ObjectMemory } from './object-memory.js'
import { encodeState } from './state.js'
import { StoreError } from './store-error.js'

/** What became of a draft. */
export type Stored =
  | { kind: 'stored' }
  /** Somebody else has given that name to an object of the same log. */
  | { kind: 'exists'; header: ObjectHeader }

/** Makes drafts the objects of an archive, and stores them. */
export class ObjectWriter {
  readonly #archive: Archive
  readonly #sealing: Sealing
  readonly #writer: { logId: string; writerId: string }
  readonly #memory: ObjectMemory

  constructor(
    archive: Archive,
    sealing: Sealing,
    { memory, ...writer }: { logId: string; writerId: string; memory: ObjectMemory },
  ) {
    this.#memory = memory
    this.#archive = archive
    this.#sealing = sealing
    this.#writer = writer
  }

  /** The object of that number, as it is to be stored. */
  seal(draft: PendingObject, sequence: number, { epoch, now }: { epoch: Epoch; now: number }): Promise<SealedObject> {
    const { firstIndex, lastIndex, payload } = draft
    const range =
      lastIndex < firstIndex || firstIndex === 0 ? { firstIndex: 1, lastIndex: 0 } : { firstIndex, lastIndex }
    const { counter: epochCounter, id: epochId } = epoch
    const fields = { ...this.#writer, sequence, epochCounter, epochId, ...range, writtenAt: now }
    const content = {
      state: encodeState(draft.state, draft.split, sequence),
      payload: payload.length === 1 ? payload[0]! : Buffer.concat(payload),
    }
    return sealObject(fields, content, this.#sealing, size => this.#memory.take(size))
  }

  /**
   * One request, and the same again until it is known what became of it. A name that is taken may be ours: an answer may have been lost.
   * Rejects with WAL_FENCED where the archive is no longer this log's, WAL_CORRUPT where what is there is not whole.
   */
  async store({ header, bytes }: SealedObject): Promise<Stored> {
    const { sequence } = header
    const outcome = await this.#archive.caller.putIfAbsent(objectName(sequence), bytes)
    if (outcome === 'created') return { kind: 'stored' }
    const there = await this.#whatIsThere(sequence)
    if (there.writerId === header.writerId && there.digest === header.digest) return { kind: 'stored' }
    if (there.logId !== header.logId) throw fenced(this.#archive.storeName, 'one of another log.')
    return { kind: 'exists', header: there }
  }

  /** That the object is stored as it was sent: what it replaces may go then. */
  async assertStored(sequence: number, digest: string): Promise<void> {
    const { header, reason } = await this.#inspect(sequence)
    if (reason === undefined && header?.digest === digest) return
    throw notWhole(this.#archive.storeName, sequence, reason ?? 'is another one than was stored')
  }

  async #whatIsThere(sequence: number): Promise<ObjectHeader> {
    const { header, reason } = await this.#inspect(sequence)
    if (header === undefined || reason !== undefined) throw notWhole(this.#archive.storeName, sequence, reason ?? '')
    return header
  }

  async #inspect(sequence: number): Promise<{ header?: ObjectHeader; reason?: string | undefined }> {
    const name = objectName(sequence)
    const bytes = await this.#archive.caller.get(name)
    if (bytes === undefined) {
      const message = `${this.#archive.storeName} says both that there is an object ${name} and that there is none: perhaps it was deleted in a bucket that keeps versions. Ship to another prefix.`
      throw new StoreError('misconfigured', message)
    }
    const reading = decodeObjectHeader(bytes)
    const reason = await damageOf(bytes)
    return reading.kind === 'ok' ? { header: reading.header, reason } : { reason }
  }
}

function notWhole(store: string, sequence: number, reason: string): WalError {
  const name = objectName(sequence)
  const message = `The object ${name} of the archive in ${store} ${reason}. Nothing was deleted. Look at it with walrus verify-archive; where the archive shall go on behind the object before it, delete it by hand.`
  return new WalError('WAL_CORRUPT', message, { kind: 'corrupt', segment: name })
}

/** Whether what the log is now comes from what the archive knows of it. Throws WAL_FENCED where their histories have parted. */
export function assertDescends(store: string, book: ArchiveCatalog, epochs: readonly Epoch[]): void {
  const known = book.lastEpoch
  if (known === undefined) return
  const same = epochs.find(({ counter }) => counter === known.counter)
  const isOlder = (epochs.at(-1)?.counter ?? 0) < known.counter
  if (same?.id === known.id || (same === undefined && !isOlder)) return
  throw fenced(
    store,
    'its entries are of a later history of this log than this copy of it has; another copy has taken over.',
  )
}
