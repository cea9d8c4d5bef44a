import { WalError } from '../common/errors.js'

/**
 * Throws WAL_UNSUPPORTED on a big-endian CPU. The stored formats are little-endian, and the codec accesses them through
 * typed arrays, which have the byte order of the CPU. Call it before anything is decoded, or it would look corrupt.
 */
export function assertLittleEndian(): void {
  const isLittleEndian = new Uint8Array(Uint16Array.of(1).buffer)[0] === 1
  if (isLittleEndian) return

  const message = `walrus-wal requires a little-endian CPU, such as x64 or arm64, but this one (${process.arch}) is big-endian. Nothing was changed.`
  throw new WalError('WAL_UNSUPPORTED', message)
}
