/**
 * Share one log between several processes on one machine.
 * @module walrus-wal/shared
 */

export type { SharedWal, ShareOptions } from '../core/shared-types.js'
export { shareWal } from './share.js'
