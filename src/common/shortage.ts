import type { WalError } from './errors.js'

/** Whether a call has failed with WAL_IO only for lack of a file descriptor, as during a burst of connections. */
export function lacksDescriptor(error: unknown): boolean {
  const { code, cause } = Object(error) as WalError
  return code === 'WAL_IO' && ['EMFILE', 'ENFILE'].includes(Object(cause).code)
}

/** Whether a call has lacked space or a file descriptor. Both can pass by themselves, so what retries one retries the other. */
export function isShortage(error: unknown): boolean {
  return Object(error).code === 'WAL_NO_SPACE' || lacksDescriptor(error)
}
