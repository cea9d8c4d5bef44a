/*
 * The only access to the followed files. It does not go through `FileSystem`, for two reasons. The files belong to other
 * programs, so they are on the real disk even if the log is on a simulated one. And following them needs what that
 * interface refuses or lacks: symbolic links, birth and change times, and events for a whole folder.
 */
import { type BigIntStats, constants, type Dirent, watch } from 'node:fs'
import { type FileHandle, open, readdir, readlink, realpath, stat } from 'node:fs/promises'
import { dirname, resolve } from 'node:path'
import { ignoreMissing } from '../../file-system/errno.js'

export type Stats = BigIntStats
export type Entry = Dirent
export type Handle = FileHandle

/** Follows symbolic links. */
export const statOf = (path: string): Promise<Stats> => stat(path, { bigint: true })
export const entriesOf = (folder: string) => readdir(folder, { withFileTypes: true })
export const realPathOf = (path: string): Promise<string> => realpath(path)

/** Where a symbolic link points, even if no file is there at the moment. */
export async function targetOf(link: string): Promise<string> {
  return (await realpath(link).catch(ignoreMissing)) ?? resolve(await realpath(dirname(link)), await readlink(link))
}

/** Does not block if a named pipe has taken the place of the file. */
export function openForReading(path: string): Promise<Handle> {
  return open(path, constants.O_RDONLY | (constants.O_NONBLOCK ?? 0))
}

/**
 * Calls `onEvent` with the name of a file that was written to, or without a name after any other change. Returns a
 * function that stops watching. Events only shorten the wait for the next listing, so errors are ignored.
 */
export function watchFolder(folder: string, onEvent: (writtenName: string | undefined) => void): () => void {
  try {
    const watcher = watch(folder, (event, name) => onEvent(event === 'change' && name ? name : undefined))
    watcher.on('error', () => onEvent(undefined))
    return () => watcher.close()
  } catch {
    return () => undefined
  }
}
