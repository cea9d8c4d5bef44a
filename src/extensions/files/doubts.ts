/* The reasons for which a file is not read to its end, and what to tell the user about each. */
import { reasonOf } from '../../core/errors.js'
import { escapeControls } from '../../util/printable.js'
import { IncompleteFile } from './open-file.js'
import { MAX_FILES, type Position } from './positions.js'
import type { UnreadFile } from './types.js'

export interface Doubt {
  readonly reason: UnreadFile['reason']
  readonly detail: string
  /** Set if a lasting doubt needs a person. It must be safe to follow literally. */
  readonly remedy?: string
  /** The stored file that this one was compared with. */
  readonly position?: Position
  /** Set if further writes do not help, so that even a busy file is refused after `settleMs`. */
  readonly outlastsWrites?: boolean
  /** Set for a copy of which only the first lines were compared. If it vanishes, it may take new lines with it. */
  readonly isGuess?: boolean
  /** Set for a copy that a rotation explains, which is no cause for a warning. */
  readonly isRoutine?: boolean
}

export function noRoom(otherNames: readonly string[]): Doubt {
  const detail = `A log follows at most ${MAX_FILES} files, and fewer if it has many other producers`
  let remedy =
    'Move the oldest files out of the folder. Keep any that is listed as unread or is then logged as vanished, because it was not stored'
  // Only a call for a name finds out which of its files are gone.
  if (otherNames.length > 0)
    remedy += `. The limit is shared with other names (${otherNames.join(', ')}). Do the same in their folders, and call followFiles() for them too, without closing the log in between. If a name will never be used again, delete the producers that begin with walrus-files:<name>: instead`
  return { reason: 'limit', detail, remedy }
}

export function unterminated(bytes: number): Doubt {
  return { reason: 'unterminated', detail: `Its last ${bytes} bytes have no newline` }
}

export function copyOf(position: Position): Doubt {
  const detail = `It looks like the start of a file that was stored up to byte ${position.offset}`
  return { reason: 'copy', detail, position }
}

export function startOf(path: string): Doubt {
  return { reason: 'copy', detail: `${path} begins with the same bytes` }
}

export function duplicateOf(position: Position, path: string): Doubt {
  const remedy = 'If it is a copy, move it out of the folder. Otherwise it is read once the two differ'
  return { reason: 'duplicate', detail: `${path} has the same bytes`, remedy, position }
}

export function editOf(position: Position): Doubt {
  const detail = `It resembles a file that was stored up to byte ${position.offset} and is gone, but it does not continue that file`
  const remedy =
    "If all of its lines are new, set edited: 'store'. If it was edited or has lost its end, let its writer close it, copy only the lines that are not stored to a new file, and keep this one out of the folder or of match"
  return { reason: 'edited', detail, remedy, position, outlastsWrites: true }
}

export function unreadable(
  error: unknown,
  remedy = 'Make it readable, or move it out of the folder if you do not need its lines',
): Doubt {
  return { reason: 'unreadable', detail: reasonOf(error), remedy, outlastsWrites: !(error instanceof IncompleteFile) }
}

export function toUnreadFile(path: string, { reason, detail, remedy }: Doubt, isLasting: boolean): UnreadFile {
  const message = escapeControls(`${path} is not read to its end. ${detail}.${remedy ? ` ${remedy}.` : ''}`)
  return { path, reason, isRefused: isLasting && remedy !== undefined, message }
}
