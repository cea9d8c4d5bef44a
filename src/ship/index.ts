/**
 * Archiving, restore and read replicas.
 * @module walrus-wal/ship
 */

export { directoryStore } from './directory-store.js'
export type { KeySource } from './object-encoding.js'
export { restoreWal } from './restore.js'
export type * from './restore-types.js'
export { type S3Options, s3 } from './s3.js'
export type { CredentialsSource, S3Credentials } from './s3-request.js'
export type * from './ship-types.js'
export { shipWal } from './ship-wal.js'
export type * from './store.js'
export { StoreError, type StoreErrorKind } from './store-error.js'
export {
  type ArchiveFinding,
  type ArchiveReport,
  type VerifyArchiveOptions,
  verifyArchive,
} from './verify-archive.js'
