import { BinaryFormat } from './binary/binary.js'
import { NdjsonFormat } from './ndjson/ndjson.js'
import type { Format, FormatName } from './record/format.js'

/** The layout of one log's segments. `isText`: what is written is text, which ndjson gives a key of its own from version 2 on. */
export function createFormat(name: FormatName, logId: string, isText = false): Format {
  return name === 'ndjson' ? new NdjsonFormat(logId, isText) : new BinaryFormat(logId)
}
