import { inspectWal } from '../admin/inspect.js'
import { followWal } from '../api/follow.js'
import { openWal } from '../api/open.js'
import { BUILT_IN_NAMES, builtIn } from '../codec/encodings/built-in.js'
import { bytes } from '../codec/encodings/encoding.js'
import type { Encoding, Wal, WalOptions, WalReader } from '../core/types.js'
import { note } from './print.js'

/** Warnings and errors as lines on standard error; and that a log had to be recovered, which a program takes for granted and an operator does not. */
export const logger = {
  debug() {},
  info: (fields: object, message?: string) => 'copiedEntries' in fields && say(fields, message),
  warn: say,
  error: say,
}

function say(fields: object, message?: string): void {
  const why = 'error' in fields && fields.error instanceof Error ? `: ${fields.error.message}` : ''
  if (message !== undefined) note(`walrus: ${message}${why}`)
}

/** What a log may be created with here. */
export const ENCODING_NAMES = BUILT_IN_NAMES

/** The built-in encoding of that name; bytes for one of somebody's own, which nobody can decode here. */
export function encodingNamed(name: string): Encoding<unknown, unknown> {
  return builtIn(name) ?? (bytes() as Encoding<unknown, unknown>)
}

/** Opens a log for reading, beside its writer if there is one, decoding what the built-in encodings can. */
export async function openReader(directory: string): Promise<WalReader<unknown>> {
  const { encoding } = await inspectWal(directory)
  return followWal(directory, { encoding: encodingNamed(encoding), logger })
}

/** Opens a log for write under its stored encoding; it must be closed elsewhere. */
export async function openWriter(directory: string, options: WalOptions = {}): Promise<Wal<unknown, unknown>> {
  const { encoding } = await inspectWal(directory)
  const named = encodingNamed(encoding)
  return openWal(directory, { ...options, encoding: { ...named, name: encoding }, logger })
}
