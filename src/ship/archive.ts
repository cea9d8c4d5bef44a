import { randomBytes } from 'node:crypto'
import { WalError } from '../core/errors.js'
import { type DamagedObject, damagedArchive, emptyArchive, noArchive } from './archive-errors.js'
import { MARKER_NAME, OBJECTS_PREFIX, objectName, sequenceOf } from './names.js'
import { damageOf, type KeySource, openPart, sealObject } from './object-encoding.js'
import { decodeObjectHeader, type ObjectHeader } from './object-header.js'
import { probeExclusive } from './probe.js'
import { type DecodedState, decodeState, joinBase, mergeStates } from './state.js'
import type { StoreCaller } from './store-caller.js'

/** An object as it was fetched, whole. */
interface FetchedObject {
  name: string
  header: ObjectHeader
  bytes: Buffer
}

interface ExaminedObject {
  bytes: Buffer
  /** Why it is not what it should be, in words; undefined: it is. */
  damage: string | undefined
  /** Where that can be read, and is that of the object which was stored under the name. */
  header: ObjectHeader | undefined
}

/** The newest object of an archive, and all that it says. */
export interface Newest extends DecodedState {
  header: ObjectHeader
}

/** What the archive's marker says. */
interface Marker {
  logId: string
}

const NO_EPOCH = '0'.repeat(16)

/** The objects of an archive: what they are called, and what they have to be. Knows nothing of the log that is shipped. */
export class Archive {
  readonly caller: StoreCaller
  readonly #keySource: KeySource | undefined
  readonly #keys = new Map<string, Uint8Array>()
  /** Of which log it is, once the marker has told. */
  #logId: string | undefined

  constructor(caller: StoreCaller, key: KeySource | undefined) {
    this.caller = caller
    this.#keySource = key
  }

  get storeName(): string {
    return this.caller.store.name
  }

  /** Of which log it is. Rejects with WAL_NOT_FOUND where there is none: an archive whose marker is missing is none. */
  async marker(): Promise<Marker> {
    const marker = await this.#markerIfThere()
    if (marker === undefined) throw noArchive(this.storeName)
    return marker
  }

  /** As `marker`, of an archive that is made where there is none, once the store has shown that it can keep writers apart. */
  async markerOrNew(logId: string, now: number): Promise<Marker> {
    for (;;) {
      const there = await this.#markerIfThere()
      if (there !== undefined) return there
      const { store } = this.caller
      const probed = store.isExclusive === true ? 'exclusive by nature' : await probeExclusive(this.caller)
      const about = { kind: 'walrus-archive', version: 1, logId, probed }
      const fields = { logId, writerId: randomBytes(16).toString('hex'), sequence: 0, writtenAt: now }
      const none = { epochCounter: 0, epochId: NO_EPOCH, firstIndex: 0, lastIndex: 0 }
      const content = { state: Buffer.from(JSON.stringify(about)), payload: Buffer.alloc(0) }
      const { bytes } = await sealObject({ ...fields, ...none }, content, { compression: 'none', key: undefined })
      // Whoever was faster made it: then that one is looked at.
      await this.caller.putIfAbsent(MARKER_NAME, bytes)
    }
  }

  async #markerIfThere(): Promise<Marker | undefined> {
    const bytes = await this.caller.get(MARKER_NAME)
    if (bytes === undefined) return undefined
    const { header } = await this.#assertWhole(MARKER_NAME, bytes)
    this.#logId = header.logId
    return { logId: header.logId }
  }

  /**
   * The newest object and what it says; undefined where nothing was shipped yet. Where it is damaged, `onDamaged` is told what is lost with
   * it and what the one before says counts; without that, and with any damage that leaves nothing to go by, rejects with WAL_CORRUPT.
   */
  async newest(onDamaged?: (damage: DamagedObject) => void): Promise<Newest | undefined> {
    for (;;) {
      const found = await this.#newestBytes()
      if (found === undefined) return undefined
      const { sequence, bytes } = found
      const { damage } = await this.#examine(sequence, bytes)
      if (damage !== undefined) return this.#before(sequence, onDamaged)
      const newest = await this.#stateOf(headerOf(bytes), bytes)
      if (newest !== undefined) return newest
      // Its base has been replaced and deleted meanwhile: there is a newer one.
    }
  }

  /** As `newest`, of an archive that must hold something: WAL_NOT_FOUND. */
  async newestOrThrow(onDamaged?: (damage: DamagedObject) => void): Promise<Newest> {
    const newest = await this.newest(onDamaged)
    if (newest === undefined) throw emptyArchive(this.storeName)
    return newest
  }

  /** What an object says of the archive; undefined where there is a newer one by now. */
  async #stateOf(header: ObjectHeader, bytes: Buffer): Promise<Newest | undefined> {
    const decoded = await this.#decode(header, bytes)
    const { base } = decoded.split
    if (base === header.sequence) return { ...decoded, header }
    const below = await this.object(base)
    if (below?.damage === undefined && below !== undefined)
      return { ...joinBase(decoded, await this.#decode(headerOf(below.bytes), below.bytes)), header }
    if ((await this.caller.get(objectName(header.sequence + 1))) !== undefined) return undefined
    return this.#rebuilt(await this.#listed(header.sequence))
  }

  /** What the archive held before its newest objects, of which the last one, at least, is damaged. */
  async #before(sequence: number, onDamaged: ((damage: DamagedObject) => void) | undefined): Promise<Newest> {
    const before = await this.#listed(sequence - 1)
    const newest = await this.#rebuilt(before)
    const behind = before.filter(known => newest !== undefined && known > newest.header.sequence)
    const damages = await this.#lostBehind(newest, [...behind, sequence])
    if (newest === undefined || onDamaged === undefined)
      throw damagedArchive(this.storeName, damages.at(-1)!, NEWEST_ADVICE)
    for (const damage of damages) onDamaged(damage)
    return newest
  }

  /** What these objects had, none of which is whole, as far as their headers tell. */
  async #lostBehind(newest: Newest | undefined, sequences: readonly number[]): Promise<DamagedObject[]> {
    const damages: DamagedObject[] = []
    let next = (newest?.state.log.lastIndex ?? 0) + 1
    for (const sequence of sequences) {
      const { header, damage: reason = 'is not there' } = (await this.object(sequence)) ?? {}
      // At least one, where not even the header tells.
      let range = { firstIndex: next, lastIndex: next }
      if (header !== undefined) {
        const { epochId, firstIndex, lastIndex } = header
        // Where nothing was cut, it repeats what smaller objects have.
        range = { firstIndex: epochId === newest?.header.epochId ? next : firstIndex, lastIndex }
        if (lastIndex >= firstIndex) next = lastIndex + 1
      }
      damages.push({ name: objectName(sequence), reason, kind: 'corrupt', ...range })
    }
    return damages
  }

  /**
   * What all these objects say together, for when the one that had the rest is gone: each tells of the segments it has a part in.
   * Undefined where none of them is whole.
   */
  async #rebuilt(sequences: readonly number[]): Promise<Newest | undefined> {
    const states: Newest[] = []
    for (const sequence of sequences) {
      const found = await this.object(sequence)
      if (found === undefined || found.damage !== undefined) continue
      const header = headerOf(found.bytes)
      states.push({ ...(await this.#decode(header, found.bytes)), header })
    }
    const newest = states.at(-1)
    return newest && { ...mergeStates(states), header: newest.header }
  }

  /** Numbers of the objects there are up to that one, oldest first. */
  async #listed(upTo: number): Promise<number[]> {
    const listed = await this.caller.list(OBJECTS_PREFIX)
    const sequences = listed.flatMap(({ name }) => sequenceOf(name) ?? []).filter(sequence => sequence <= upTo)
    return sequences.sort((a, b) => a - b)
  }

  /**
   * A list may be a little old, and whoever writes deletes nothing among its last objects: so from the newest that is listed on each
   * next one is asked for, until there is none.
   */
  async #newestBytes(): Promise<{ sequence: number; bytes: Buffer } | undefined> {
    for (let attempt = 1; ; attempt++) {
      const listed = await this.caller.list(OBJECTS_PREFIX)
      let sequence = Math.max(0, ...listed.flatMap(({ name }) => sequenceOf(name) ?? []))
      let found = sequence === 0 ? undefined : await this.caller.get(objectName(sequence))
      for (let next = await this.caller.get(objectName(sequence + 1)); next !== undefined; ) {
        found = next
        sequence++
        next = await this.caller.get(objectName(sequence + 1))
      }
      if (found !== undefined) return { sequence, bytes: found }
      if (sequence === 0) return undefined
      // It was deleted since it was listed: the writer has gone on far beyond it.
      if (attempt === LIST_ATTEMPTS) throw damagedArchive(this.storeName, missing(objectName(sequence)), NEWEST_ADVICE)
    }
  }

  /** An object that is referred to. Undefined: it is not there. */
  async object(sequence: number): Promise<ExaminedObject | undefined> {
    const bytes = await this.caller.get(objectName(sequence))
    return bytes && this.#examine(sequence, bytes)
  }

  /** Copied by hand, an object may have the name of another one, or be of another log. */
  async #examine(sequence: number, bytes: Buffer): Promise<ExaminedObject> {
    const reading = decodeObjectHeader(bytes)
    const isHere =
      reading.kind === 'ok' &&
      reading.header.sequence === sequence &&
      reading.header.logId === (this.#logId ?? reading.header.logId)
    const damage = (await damageOf(bytes)) ?? (isHere ? undefined : 'is another object than was stored there')
    return { bytes, damage, header: isHere ? reading.header : undefined }
  }

  /** The payload of an object that is whole. */
  async payloadOf(bytes: Buffer): Promise<{ header: ObjectHeader; payload: Buffer }> {
    const header = headerOf(bytes)
    return { header, payload: await openPart(bytes, header, 'payload', await this.keyOf(header.keyId)) }
  }

  async keyOf(keyId: string | undefined): Promise<Uint8Array | undefined> {
    if (keyId === undefined || this.#keySource === undefined) return undefined
    const known = this.#keys.get(keyId) ?? (await this.#keySource(keyId))
    assertKey(keyId, known)
    this.#keys.set(keyId, known)
    return known
  }

  async #decode(header: ObjectHeader, bytes: Buffer): Promise<DecodedState> {
    const state = await openPart(bytes, header, 'state', await this.keyOf(header.keyId))
    try {
      const decoded = decodeState(state)
      // What an object cannot say of itself is known by now.
      decoded.state.objects.set(header.sequence, { bytes: bytes.length, digest: header.digest })
      return decoded
    } catch (cause) {
      const reason = `holds no state that this version can read (${String(cause)})`
      const name = objectName(header.sequence)
      throw damagedArchive(this.storeName, { ...missing(name), reason, kind: 'corrupt' }, SALVAGE_ADVICE)
    }
  }

  async #assertWhole(name: string, bytes: Buffer): Promise<FetchedObject> {
    const reason = await damageOf(bytes)
    if (reason !== undefined)
      throw damagedArchive(this.storeName, { ...missing(name), reason, kind: 'corrupt' }, SALVAGE_ADVICE)
    return { name, header: headerOf(bytes), bytes }
  }
}

/** A list of a store may be older than what was deleted since. */
const LIST_ATTEMPTS = 3
const NEWEST_ADVICE =
  "Put it back from a copy of the store, restore with the option 'salvage' what was shipped before it, or delete it by hand where the archive shall go on behind the object before it."
const SALVAGE_ADVICE = 'Without it nothing tells what the archive holds: put the object back from a copy of the store.'

function missing(name: string) {
  return { name, reason: 'is not there', kind: 'missing' as const, firstIndex: 1, lastIndex: 0 }
}

function headerOf(bytes: Buffer): ObjectHeader {
  const reading = decodeObjectHeader(bytes)
  if (reading.kind !== 'ok') throw new Error('unreachable: the object was found to be whole')
  return reading.header
}

function assertKey(keyId: string, key: unknown): asserts key is Uint8Array {
  if (key instanceof Uint8Array && key.length === 32) return
  const message = `The key '${keyId}' must be 32 bytes for AES-256-GCM, got ${key instanceof Uint8Array ? `${key.length} bytes` : String(typeof key)}.`
  throw new WalError('WAL_INVALID_OPTION', message)
}
