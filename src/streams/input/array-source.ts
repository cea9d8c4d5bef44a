import type { Writable } from 'node:stream'
import { lineInputOf } from '../../codec/encodings/encoding.js'
import type { Encoding } from '../../common/types/entries.js'
import { FIRST_LINE, type LineSource } from './first-line.js'

/**
 * lines() refuses an input that is only one array of objects, because that would become one entry. A stream of batches
 * stores each element, and a schema decides by itself. Such a stream lifts the refusal of a lines() that is piped into it.
 */
export function acceptArraySource(
  stream: Writable,
  encoding: Encoding<never, unknown>,
  input: string | undefined,
): void {
  if (input !== 'batch' && lineInputOf(encoding)?.validate === undefined) return
  stream.on('pipe', (source: LineSource) => source[FIRST_LINE]?.acceptAsRecord())
}
