/**
 * Stores the lines of growing and rotated files exactly once.
 * @experimental
 * @module walrus-wal/files
 */

export { followFiles } from './follow.js'
export type { FilesReport, FollowFilesOptions, UnreadFile } from './types.js'
