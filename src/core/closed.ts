import { WalError } from './errors.js'

/** The one sentence for a log that is closed; `unfinished` says what its closing left undone, where somebody was at it. */
export function logClosed(name: string, unfinished?: string): WalError {
  const sentence = `The log in ${name} is closed.`
  return new WalError('WAL_CLOSED', unfinished === undefined ? sentence : `${sentence} ${unfinished}`)
}
