/*
 * The operating system's side of the followed files. They belong to other programs, so they are on the real disk even if
 * the log is on a simulated one. Following them also needs what `FileSystem` refuses or lacks on purpose: symbolic links,
 * birth and change times, and events for a whole directory. Nothing here changes a file.
 */
export { type BigIntStats, type FSWatcher, watch } from 'node:fs'
export { type FileHandle, open, readdir, realpath, stat } from 'node:fs/promises'
