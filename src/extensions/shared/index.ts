/**
 * Share one log between several processes on one machine.
 * @module walrus-wal/shared
 */

export type { Caller, ServedFunctions, ServeOption } from '../calls/types.js'
export { shareWal } from './share.js'
export type { SharedWal, ShareOptions } from './types.js'
