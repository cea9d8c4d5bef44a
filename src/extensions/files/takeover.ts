/*
 * A *takeover* skips the start of a file, because it continues the position of another one. Each is logged. If no rotation
 * or mirror explains it, a writer may have repeated itself, and the skipped lines are missing. Then it is a warning.
 */
import { isSameFile, mayBeSameFile } from './fingerprint.js'
import { isRotatedCopy, PROOF_BYTES, type Subject } from './identity.js'
import { inParentFolder, placeOf } from './names.js'
import type { Position } from './positions.js'

/** Without birth times, a small file under another name may just have reused the inode number. */
export function mayHaveReusedInode(subject: Subject, position: Position): boolean {
  return position.offset < PROOF_BYTES && subject.stem !== position.stem && !isSameFile(subject, position)
}

/** A file that has been missing since before the monotonic time `longAgo` is not in the middle of a rotation. */
export function describeTakeover(subject: Subject, position: Position, longAgo: number) {
  const isSkipped = subject.content.size === position.offset && !mayBeSameFile(subject, position)
  const isRoutine = isRotation(subject, position, longAgo) || isMirrored(subject, position)
  const message = isSkipped
    ? 'a new file has the bytes of a stored one, and is skipped'
    : 'a file is taken for a renamed copy'
  return { isSkipped, level: isRoutine ? 'info' : 'warn', message } as const
}

function isRotation(subject: Subject, position: Position, longAgo: number): boolean {
  if ((position.missingSince ?? Infinity) < longAgo) return false
  if (position.offset >= PROOF_BYTES) {
    // svlogd and s6-log give a compressed file an unrelated name.
    const wasCompressed = position.gzipHash === '' && subject.content.gzipHash !== ''
    return wasCompressed || isRotatedCopy(subject, position)
  }
  const stems = [subject.stem, subject.active?.stem, placeOf(inParentFolder(subject.name)).stem]
  return isRotatedCopy(subject, position) && stems.includes(position.stem)
}

/** A tool such as rsync makes a new inode whenever a file has grown, or has got another rotation suffix. */
function isMirrored(subject: Subject, position: Position): boolean {
  if (position.offset < PROOF_BYTES || subject.stem !== position.stem) return false
  if (position.missingSince !== undefined) return false
  return position.isRotated ? subject.isRotated && position.wasListed : subject.content.size > position.offset
}
