import { BinaryFormat } from './binary/binary.js'
import { assertLittleEndian } from './byte-order.js'
import { NdjsonFormat } from './ndjson/ndjson.js'
import type { Format, FormatName } from './record/format.js'

/** Creates the segment format of one log. With `isText`, NDJSON stores payloads as JSON strings under "text". */
export function createFormat(name: FormatName, logId: string, isText = false): Format {
  assertLittleEndian()
  return name === 'ndjson' ? new NdjsonFormat(logId, isText) : new BinaryFormat(logId)
}
