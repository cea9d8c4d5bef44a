/* Records that reach the command already encoded: those of `append --length-prefixed`, and `delete-key --data`. */
import { text } from '../../codec/encodings/encoding.js'
import { findUnreadableNumber } from '../../codec/encodings/rounded-number.js'
import { isStructured } from '../../codec/encodings/structured-names.js'
import { isJsonTooDeep, refuseIfNew } from '../../common/depth.js'
import type { Remedies } from '../../streams/input/line-splitter.js'
import { encodingNamed } from './open.js'

/** The default `maxEntryBytes`. Checked while reading, so that a bad length cannot exhaust memory. */
const MAX_RECORD_BYTES = 16 << 20

export const COMMAND_REMEDIES: Remedies = {
  keepDigits: 'keep its digits with --lossy, although readers get the rounded number',
  raiseLineLimit: 'import it with a program that raises maxLineBytes',
  keepLists: 'pass --lists keep',
  changedRecords:
    'If the records have changed, import JSON lines into a new log with --unique-by. If version 0.1.0 began this import, see walrus-wal/CHANGELOG.md#imports-that-010-began.',
}

/** Records are validated and stored unchanged. Only `structured` has to wrap them, as a string or a Buffer. */
export function payloadConverter(
  name: string,
  { lengthPrefixed, lossy = false }: { lengthPrefixed?: boolean; lossy?: boolean },
): (record: Buffer) => Uint8Array {
  const encoding = encodingNamed(name)
  if (isStructured(name)) return record => encoding.encode(lengthPrefixed ? record : text().decode(record))
  return record => {
    const json = name === 'json' ? record.toString() : undefined
    if (json !== undefined && isJsonTooDeep(json)) refuseIfNew()
    encoding.decode(record)

    const number = json && findUnreadableNumber(json, lossy)
    if (!number) return record
    const remedy = lengthPrefixed && Number.isFinite(Number(number)) ? `, or ${COMMAND_REMEDIES.keepDigits}` : ''
    throw new Error(`The record contains ${number}, which would become ${Number(number)}. Quote it${remedy}`)
  }
}

/** Splits records that each start with a 32-bit big-endian length. */
export async function* splitFrames(input: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
  let rest = Buffer.alloc(0)
  for await (const chunk of input) {
    rest = Buffer.concat([rest, chunk])
    while (rest.length >= 4) {
      const end = 4 + rest.readUInt32BE(0)
      if (end - 4 > MAX_RECORD_BYTES) throw new Error(`The record is longer than ${MAX_RECORD_BYTES} bytes`)
      if (rest.length < end) break
      yield rest.subarray(4, end)
      rest = rest.subarray(end)
    }
  }
  if (rest.length > 0) throw new Error('The input ended in the middle of a record')
}
