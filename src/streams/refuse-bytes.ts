import type { Readable } from 'node:stream'
import { wrongType } from '../core/validate.js'

/**
 * Entries are piped into a stream of bytes, a file's perhaps: its `write` would throw at the first of them, in a turn where nobody can
 * catch it, and end the process. Destroys the source instead, so that a pipeline rejects and says what to do. `remedy`: what else one
 * could do.
 */
export function refuseBytes(source: Readable, target: NodeJS.WritableStream, remedy?: string): void {
  const { writableObjectMode } = target as { writableObjectMode?: boolean }
  if (writableObjectMode !== false) return
  const what = 'Entries are objects, and the stream that they are piped into takes bytes'
  source.destroy(wrongType(`${what}: map them to bytes first${remedy === undefined ? '' : `, or ${remedy}`}.`))
}
