import type { Readable, Writable } from 'node:stream'
import type { Encoding } from '../../common/types/entries.js'
import { wrongType } from '../../common/validate.js'

const DECODED =
  "The piped stream delivers text in blocks that end anywhere, and a json() log would store each block as one string. To store each line as a record, open the source without an encoding and pass { input: 'lines' }. If each string is a record, use a source in object mode, such as Readable.from()."

/**
 * Refuses a byte stream with an encoding, such as a file opened as 'utf8', as the source of JSON records. json() refuses
 * the chunks of any other byte stream by itself, but a string is a valid record, so only the source shows the mistake.
 */
export function refuseDecodedSource(stream: Writable, encoding: Encoding<never, unknown>, input = 'data'): void {
  if (input !== 'data' || encoding.name !== 'json') return
  stream.on('pipe', (source: Readable) => {
    if (source.readableEncoding && !source.readableObjectMode) stream.destroy(wrongType(DECODED))
  })
}
