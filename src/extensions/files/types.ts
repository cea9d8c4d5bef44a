import type { WalError } from '../../core/errors.js'
import type { EntryInput } from '../../core/types/entries.js'

/** Options of `followFiles()`. */
export interface FollowFilesOptions<In = unknown> {
  /**
   * The log keeps this folder's positions under this name, so give each folder its own. A new name is refused for files
   * that another name has stored. It has 1 to 64 letters, digits, hyphens or underscores.
   */
  name: string
  /**
   * Selects files in all subfolders by their path within the folder, with `/` as the separator. A file is also selected if
   * its path matches without a rotation suffix, so `/\.log$/` includes `app.log.1` and `app.log-20260101.gz`. Names that
   * begin with a dot or end with a tilde are never selected. Select only files that are written from start to end.
   */
  match: RegExp
  /** Stores what the files hold now, and resolves once that is committed. Check `unread` then. Default: follow the files until `signal` aborts. */
  once?: boolean | undefined
  /**
   * Turns a line into an entry. Return undefined to leave the line out, such as a header, and throw if it is invalid.
   * It must be synchronous, and gets the line without its newline. Default: the line is stored as by `writable({ input: 'lines' })`.
   *
   * **It must keep no state between calls,** because a restart resumes after any line.
   */
  parse?: ((line: string, path: string) => EntryInput<In> | undefined) | undefined
  /**
   * Receives each invalid line, which is then skipped. It must be synchronous, and can get a line again after a restart.
   * `offset` counts decompressed bytes. If it throws, the call rejects. Default: the call rejects at an invalid line.
   */
  onInvalid?: ((error: WalError, line: Buffer, where: { path: string; offset: number }) => void) | undefined
  /** With `'keep'`, a last line without a newline is stored once its file has settled. Default: `'wait'`. */
  unterminated?: 'wait' | 'keep' | undefined
  /**
   * With `'store'`, a file that looks like an edited one is stored from its start. That repeats lines if it really was
   * edited, or if it is a small copy from `copytruncate` that lacks the last stored lines. Default: `'refuse'`.
   */
  edited?: 'refuse' | 'store' | undefined
  /**
   * The milliseconds for which a file must be unchanged to count as settled, or in doubt to be refused. A call with `once`
   * does not wait, and relies on the file's change time. Default: 10,000.
   */
  settleMs?: number | undefined
  /** The milliseconds between listings if the system reports no change, as on NFS. Default: 10 per file, at least 1,000. */
  pollIntervalMs?: number | undefined
  /** Ends the call, which then resolves without waiting for commits, even if `once` has not finished. */
  signal?: AbortSignal | undefined
}

/** A file with bytes that are not stored. */
export interface UnreadFile {
  readonly path: string
  /**
   * - `'unterminated'`: its last line has no newline.
   * - `'copy'`: it looks like the start of a longer file that was stored, or it is one of an equal X and X.gz.
   * - `'duplicate'`: another file has the same bytes.
   * - `'edited'`: it resembles a file that was stored and is gone, but does not continue it.
   * - `'unreadable'`: reading fails, the text is UTF-16, or the compression is not gzip.
   * - `'limit'`: the log has no room for another position. The file is read once others are removed.
   */
  readonly reason: 'unterminated' | 'copy' | 'duplicate' | 'edited' | 'unreadable' | 'limit'
  /** Whether it needs a person. Such a file also fails `health()` while the call runs. */
  readonly isRefused: boolean
  /** Names the file and the problem, and for a refusal also what to do. */
  readonly message: string
}

/** What one call of `followFiles()` has done, and what it has left. */
export interface FilesReport {
  /** The entries that this call has appended. */
  readonly entries: number
  /** The lines that were skipped after `onInvalid` had received them. */
  readonly invalidLines: number
  /** The size of the changes that the last listing found, and that the call has not reached yet. */
  readonly lagBytes: number
  /** New inodes that added nothing, because they had the bytes of a stored file. A rotated file's gzip is one. Each is logged. */
  readonly skippedFiles: number
  /** Files that were removed or truncated with bytes that the call had seen, and that neither the log nor another file has. Each is logged. */
  readonly vanishedFiles: number
  /**
   * The files that the call has examined and not read to their end, and the paths that it cannot list. After an abort, a
   * file that is missing here may not be stored.
   */
  readonly unread: readonly UnreadFile[]
}
