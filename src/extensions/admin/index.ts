/**
 * Back up, copy, inspect, verify, repair and trim logs.
 * @module walrus-wal/admin
 */

export { type RepairOptions, repairWal } from '../../integrity/repair.js'
export { type VerifyWalOptions, verifyWal } from '../../integrity/verify.js'
export { type BackupWalOptions, backupWal } from './backup.js'
export { type CopyOptions, type CopyReport, copyWal } from './copy.js'
export { type InspectOptions, inspectWal, type WalInspection } from './inspect.js'
export { type TrimOptions, type TrimReport, trimWal } from './trim.js'
