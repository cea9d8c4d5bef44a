import { Transform, type TransformCallback } from 'node:stream'
import { encodeStructured } from '../codec/encodings/structured.js'
import { isStructured } from '../codec/encodings/structured-names.js'
import type { ProducerState } from '../core/keys.js'
import { canonicalBytes, checksumChunk } from '../streams/input-checksum.js'
import { LineSplitter, type Lines } from '../streams/line-splitter.js'
import type { ResumedImport } from '../streams/producer.js'

interface Import {
  readonly encoding: string
  readonly key: string | undefined
  readonly storedLines: number
}

/**
 * Passes the input on, and computes the checksum that the command of version 0.1.0 stored for its first lines. That one
 * covers each CR and the byte order mark, so the import could not be resumed otherwise. The next line that is appended
 * stores the usual checksum.
 */
export class RawChecksum extends Transform implements ResumedImport {
  readonly #import: Import
  readonly #splitter = new LineSplitter({ as: 'bytes' })
  #lines = 0
  #checksum = 0
  #isDone = false

  constructor(resumed: Import) {
    super()
    this.#import = resumed
  }

  get storedLines(): number {
    return this.#import.storedLines
  }

  matches({ sequence, checksum }: ProducerState): boolean {
    return sequence === BigInt(this.#lines) && checksum === this.#checksum
  }

  override _transform(chunk: Buffer, _encoding: BufferEncoding, callback: TransformCallback): void {
    if (!this.#isDone) this.#add(this.#splitter.write([{ chunk }]))
    callback(null, chunk)
  }

  override _flush(callback: TransformCallback): void {
    if (!this.#isDone) this.#add(this.#splitter.end())
    callback()
  }

  #add({ lines, error }: Lines): void {
    const { encoding, key, storedLines } = this.#import
    for (const { chunk } of lines.slice(0, storedLines - this.#lines)) {
      const data = isStructured(encoding) ? canonicalBytes(encodeStructured(String(chunk))) : (chunk as Buffer)
      this.#checksum = checksumChunk([{ data, key }], this.#checksum)
      this.#lines++
    }
    // The log's own stream reports a line that is too long.
    this.#isDone = this.#lines === storedLines || error !== undefined
  }
}
