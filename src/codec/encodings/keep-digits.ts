import { WalError } from '../../core/errors.js'
import type { Encoding } from '../../core/types.js'
import { jsonOutputOf } from './encoding.js'
import { findRoundedNumber } from './rounded-number.js'

/**
 * Call this before passing the decoded value of an entry to another encoding, which never sees the stored digits. The
 * result of an `upcast` or a custom decoder is the application's value, so it is not checked.
 */
export function assertKeepsDigits(
  { data, index }: { data: Buffer; index: number },
  from: Encoding<never, unknown>,
  to: Encoding<never, unknown>,
): void {
  if (jsonOutputOf(from)?.hasUpcast !== false) return
  const number = findRoundedNumber(data.toString('latin1'))
  if (number === undefined) return

  const message = `Entry ${index} contains ${number}, which could become ${Number(number)} in a log with the encoding '${to.name}'. Use a destination with json(), or convert the number in an upcast of the source.`
  throw new WalError('WAL_INVALID_ENTRY', message, { index })
}
