import type { AcceptBatchOptions } from '../../common/backend/admission.js'
import type { Acknowledgement, WireBatch, WireProducer } from './protocol.js'

/** The size up to which chunks share a request. A larger chunk has its own, so that it alone is rejected for its size. */
const MAX_RUN_BYTES = 64 << 10
/** Approximate memory of a chunk's bookkeeping. */
const CHUNK_BYTES = 64

/** A chunk of a stream, without its payloads. */
export interface OutgoingChunk {
  /** Its WireChunk as JSON. The plain form stays a number, which saves a string. */
  readonly wire: number | string
  readonly payloadBytes: number
  readonly producer: WireProducer | undefined
  /** The numbers by which an error names the chunk. */
  readonly number: number
  readonly line: number | undefined
}

type OnAcknowledged = (acknowledgement: Acknowledgement, chunks: readonly OutgoingChunk[]) => void

/**
 * Consecutive chunks of one stream that travel in one ChunksRequest. The run grows until it is sent. It shrinks as the
 * owner acknowledges chunks, so after a handover the next owner gets only the rest.
 */
export class ChunkRun {
  readonly op = 'chunks'
  readonly stream: number
  readonly waits: boolean
  /** Payloads, metadata and bookkeeping of all chunks that were added. */
  bytes = 0
  readonly #onAcknowledged: OnAcknowledged
  readonly #chunks: OutgoingChunk[] = []
  /** The payloads of `#chunks` lie between `#start` and `#end`. One buffer costs far less than one for each entry. */
  #buffer = Buffer.alloc(0)
  #start = 0
  #end = 0

  constructor(stream: number, waits: boolean, onAcknowledged: OnAcknowledged) {
    this.stream = stream
    this.waits = waits
    this.#onAcknowledged = onAcknowledged
  }

  /** The chunk that an error of the request concerns. Undefined once all are acknowledged. */
  get firstUnacknowledged(): OutgoingChunk | undefined {
    return this.#chunks[0]
  }

  /** The ChunksRequest as JSON. */
  get text(): string {
    const chunks = this.#chunks.map(chunk => chunk.wire).join()
    return `{"op":"chunks","stream":${this.stream},"waits":${this.waits},"chunks":[${chunks}]}`
  }

  get payloads(): readonly Uint8Array[] {
    return [this.#buffer.subarray(this.#start, this.#end)]
  }

  hasRoomFor(chunk: OutgoingChunk): boolean {
    return this.bytes + sizeOf(chunk) <= MAX_RUN_BYTES
  }

  /** Copies the payloads. */
  add(chunk: OutgoingChunk, payloads: readonly Uint8Array[]): void {
    const needed = this.#end + chunk.payloadBytes
    if (needed > this.#buffer.length) {
      const grown = Buffer.allocUnsafe(Math.max(needed, 2 * this.#buffer.length))
      this.#buffer.copy(grown, 0, 0, this.#end)
      this.#buffer = grown
    }
    for (const payload of payloads) {
      this.#buffer.set(payload, this.#end)
      this.#end += payload.length
    }
    this.#chunks.push(chunk)
    this.bytes += sizeOf(chunk)
  }

  acknowledge(acknowledgement: Acknowledgement): void {
    const chunks = this.#chunks.splice(0, acknowledgement.chunks)
    for (const { payloadBytes } of chunks) this.#start += payloadBytes
    this.#onAcknowledged(acknowledgement, chunks)
  }
}

export function describeBatch(batch: WireBatch, number: number, line: number | undefined): OutgoingChunk {
  const payloadBytes = batch.entries.reduce((sum, { bytes }) => sum + bytes, 0)
  return { wire: JSON.stringify(batch), payloadBytes, producer: batch.producer, number, line }
}

/** Describes a chunk of one entry without metadata. */
export function describePlain({ length }: Uint8Array, number: number, line: number | undefined): OutgoingChunk {
  return { wire: length, payloadBytes: length, producer: undefined, number, line }
}

/** Like describePlain(), for a producer that numbers its chunks. */
export function describeNumbered(
  { length }: Uint8Array,
  { id, sequence, checksum }: NonNullable<AcceptBatchOptions['producer']>,
  number: number,
  line: number | undefined,
): OutgoingChunk {
  const producer = { id, sequence: String(sequence) }
  const wire = `[${length},${JSON.stringify(id)},"${producer.sequence}",${checksum}]`
  return { wire, payloadBytes: length, producer, number, line }
}

function sizeOf({ wire, payloadBytes }: OutgoingChunk): number {
  return payloadBytes + CHUNK_BYTES + (typeof wire === 'string' ? Buffer.byteLength(wire) : 0)
}
