import type { StreamInfo } from '@nats-io/jetstream'
import type { ProducerStates } from '../../common/keys.js'
import { invalidOption } from '../../common/validate.js'
import { type ControlRecord, type ProducerEdit, recordBytes } from './control.js'
import { FRAME_HEADER_BYTES } from './frame.js'

/** A log that has paused can store this many takeovers, truncations and closes before any of them is purged. */
const RESERVED_RECORDS = 16
/** Upper bounds for what the server stores with each message, excluding its subject, and for a write's conditions. */
const MESSAGE_BYTES = 110
const CONDITION_BYTES = 130
const NEW_RECORD_BYTES = 640
/** An upper bound for a producer in a snapshot, excluding its id. */
const PRODUCER_BYTES = 72

/**
 * Keeps headroom below the stream's `max_bytes`. A full stream also rejects control records, so the log could be
 * neither opened nor truncated.
 */
export class StreamSpace {
  #maxBytes = Infinity
  /** The size that the server last reported, plus an upper bound for the later writes. */
  #bytes = 0
  readonly #overheadBytes: number
  readonly #messageBytes: number
  #headroom: { control: ControlRecord; producerCount: number; bytes: number } | undefined

  constructor(subjectBytes: number, messageBytes: number) {
    this.#overheadBytes = MESSAGE_BYTES + subjectBytes
    this.#messageBytes = messageBytes
  }

  measure({ config, state }: StreamInfo): void {
    this.#maxBytes = config.max_bytes > 0 ? config.max_bytes : Infinity
    this.#bytes = state.bytes
  }

  add(messages: readonly { length: number }[]): void {
    this.#bytes += this.bytesOf(messages)
  }

  bytesOf(messages: readonly { length: number }[]): number {
    return messages.reduce((sum, { length }) => sum + length + this.#overheadBytes, CONDITION_BYTES)
  }

  /**
   * Whether a claim may store `edit` in place of the snapshot that `control` names. It must fit, and after the purge
   * another must fit too. Otherwise the claim would take the room of a truncation and could never give it back.
   */
  fitsSnapshot(control: ControlRecord, edit: ProducerEdit): boolean {
    const bytes = this.#storedBytes(recordBytes({ ...control, edit }), control.writer.maxInFlight + 1)
    return this.#bytes + bytes + Math.max(0, bytes - control.snapshot.bytes) <= this.#maxBytes
  }

  /**
   * Whether writing `bytes` leaves the headroom. That includes three times a snapshot of the producers: for the last
   * one, for the records after it, which can grow to its size (see nextRecord()), and for the one that replaces them.
   */
  hasRoom(bytes: number, control: ControlRecord, readProducers: () => ProducerStates): boolean {
    if (this.#maxBytes === Infinity) return true
    const producers = readProducers()
    if (this.#headroom?.control !== control || this.#headroom.producerCount !== producers.size) {
      let snapshotBytes = 0
      for (const id of producers.keys()) snapshotBytes += Buffer.byteLength(JSON.stringify(id)) + PRODUCER_BYTES
      const records = this.#reservedBytes(recordBytes({ ...control, edit: undefined }), control.writer.maxInFlight)
      this.#headroom = {
        control,
        producerCount: producers.size,
        bytes: records + 3 * this.#storedBytes(snapshotBytes, 0),
      }
    }
    return this.#bytes + bytes + this.#headroom.bytes <= this.#maxBytes
  }

  /**
   * The room for entries in a new log whose stream has this `max_bytes`.
   *
   * @throws WAL_INVALID_OPTION if there is next to none.
   */
  capacity(maxBytes: number, maxInFlight: number, setting: string): number {
    const headroom = this.#reservedBytes(NEW_RECORD_BYTES, maxInFlight)
    const minBytes = headroom + 2 * (headroom / RESERVED_RECORDS)
    if (maxBytes <= 0 || maxBytes >= minBytes) return maxBytes > 0 ? maxBytes - headroom : Infinity
    throw invalidOption(
      `${setting} must be at least ${minBytes} to leave room for control records, got ${maxBytes}. Raise it, or lower maxInFlight`,
    )
  }

  /** The largest record is a takeover, which is padded. It also adds an epoch. */
  #reservedBytes(jsonBytes: number, maxInFlight: number): number {
    return RESERVED_RECORDS * this.#storedBytes(jsonBytes + 100, maxInFlight + 1)
  }

  #storedBytes(jsonBytes: number, minMessages: number): number {
    const messages = Math.max(minMessages, Math.ceil(jsonBytes / (this.#messageBytes - FRAME_HEADER_BYTES)))
    return jsonBytes + CONDITION_BYTES + messages * (FRAME_HEADER_BYTES + this.#overheadBytes)
  }
}
