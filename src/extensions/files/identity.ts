/*
 * Decides which stored file a file continues. Its bytes decide, so renames, copies, compression and a move to another
 * machine change nothing. The rules, which docs/guides/following-files.md repeats:
 *
 * 1. A file that begins with everything stored of another one continues it.
 * 2. Under 1 KiB, equal bytes prove little. The file must also have the other's inode or name, or be gzip.
 * 3. If the other file still has all of this one's bytes, this one waits. Once it has settled, a small file is new, an
 *    equal one is a duplicate, and a shorter one is a copy. But X and X.gz are one file at any size.
 * 4. A file that resembles a vanished one without continuing it was edited.
 * 5. Any other file is new.
 *
 * These rules are frozen. If they do not settle a situation, return a doubt instead of adding one.
 */
import { type Content, contentOf } from './content.js'
import { copyOf, type Doubt, duplicateOf, editOf, startOf, unterminated } from './doubts.js'
import {
  continues,
  hasAllMarks,
  headOf,
  type Inode,
  isSameFile,
  type Known,
  marksOf,
  resembles,
  windowOf,
  withoutLastMark,
} from './fingerprint.js'
import { isGzipPair, type Place } from './names.js'
import { FileChanged, HEAD_BYTES, ignoreUnreadable, OpenFile, UnreadableFile } from './open-file.js'
import type { Position, Positions } from './positions.js'

/** Unrelated files often share fewer bytes than this: a header, a greeting, or the same small order. */
export const PROOF_BYTES = 1024

/** The file that is to be identified. */
export interface Subject extends Inode, Place {
  readonly path: string
  readonly name: string
  readonly content: Content
  /** Whether it has been unchanged for `settleMs`. */
  readonly isSettled: boolean
  /** Whether a last line without a newline counts. */
  readonly keepsRest: boolean
  /** For a rotated file, the listed file that has its path without the number or date. */
  readonly active: { readonly path: string; readonly stem: string } | undefined
}

export type Verdict =
  | { readonly kind: 'continues'; readonly position: Position }
  | { readonly kind: 'doubt'; readonly doubt: Doubt }
  /** `replaces` is the previous file of that name, if that is gone and no file continues it. */
  | { readonly kind: 'new'; readonly replaces?: Position }

/** How a file compares with the one that holds a position. That is `'gone'` if it no longer has the bytes that it had. */
type Relation = 'gone' | 'different' | 'shorter' | 'equal' | 'longer'

/** Whether a file continues the position that was last read from its inode. This is the usual case, and the cheap one. */
export async function continuesOwn(subject: Subject, position: Position, positions: Positions): Promise<boolean> {
  const { content } = subject
  if (!(await continues(content, position))) return false
  if (position.offset >= PROOF_BYTES || isSameFile(subject, position)) return true

  // Without birth times, the inode number may have been reused. A few equal bytes must not outweigh a longer match.
  if (hasLostSuffix(subject, position)) return false
  const marks = marksOf(content, content.size)
  for (const other of positions.all) {
    const isLonger = other.offset > position.offset && isCandidate(subject, marks, other)
    if (isLonger && (await continues(content, other))) return false
  }
  return true
}

/** `positions` must be in the order of their creation, and their holders must come from a fresh listing. */
export async function identify(
  subject: Subject,
  positions: readonly Position[],
  signal: AbortSignal,
): Promise<Verdict> {
  const { content } = subject
  const end = subject.keepsRest || content.size >= HEAD_BYTES ? content.size : content.head.lastIndexOf(0x0a) + 1
  if (end === 0) return { kind: 'doubt', doubt: unterminated(content.size) }
  const marks = marksOf(content, end)

  const candidates = positions.filter(position => isCandidate(subject, marks, position))
  // The longest match decides.
  candidates.sort((a, b) => b.offset - a.offset || rankOf(subject, a) - rankOf(subject, b))
  const verdict = await matchCandidates(subject, marks, candidates, signal)
  const addsLines = verdict === undefined || (verdict.kind === 'continues' && content.size > verdict.position.offset)
  if (addsLines && (await mayBeFreshCopy(subject, signal)))
    return { kind: 'doubt', doubt: startOf(subject.active!.path) }
  if (verdict !== undefined) return verdict

  const predecessor = predecessorOf(subject, marks, positions)
  if (predecessor === undefined || (await isStillThere(predecessor, signal))) return { kind: 'new' }
  if (resembles(marks, predecessor.marks)) return { kind: 'doubt', doubt: editOf(predecessor) }
  return { kind: 'new', replaces: predecessor }
}

/**
 * The stored file of this name or inode that this one may have replaced. Of an active file and its rotated ones, that is
 * the one that it resembles. If it resembles several, they share a banner, which proves nothing. Then it is the latest.
 */
function predecessorOf(subject: Subject, marks: string, positions: readonly Position[]): Position | undefined {
  const related = positions.filter(position => position.stem === subject.stem || isSameFile(subject, position))
  const [similar, ...others] = related.filter(position => resembles(marks, position.marks))
  return similar !== undefined && others.length === 0 && !isSuccessor(subject, similar) ? similar : related.at(-1)
}

/** Whether the fingerprint and rule 2 allow that one of the two files is the start of the other. */
function isCandidate(subject: Subject, marks: string, position: Position): boolean {
  const { content } = subject
  // If the last stored line had no newline, the writer may have continued it, which has changed its mark.
  const mayEndInLine = subject.stem === position.stem && position.offset < content.head.length
  const storedMarks = mayEndInLine ? withoutLastMark(position.marks) : position.marks
  if (!marks.startsWith(storedMarks) && !storedMarks.startsWith(marks)) return false
  // A file that is present is judged by its size, because it may have more to compare than what is stored of it.
  const canCompareHolder = position.holder !== undefined && (content.size >= PROOF_BYTES || isPair(subject, position))
  if (provesTooLittle(subject, position) && !canCompareHolder) return false
  return !coversHead(content, position) || headOf(content, position.offset) === position.head
}

function isPair({ path }: Subject, { holder }: Position): boolean {
  return holder !== undefined && isGzipPair(path, holder.path)
}

/** Rule 2. */
export function provesTooLittle(subject: Subject, position: Known): boolean {
  const { content } = subject
  const hasItsName =
    subject.stem === position.stem ? !hasLostSuffix(subject, position) : subject.active?.stem === position.stem
  return isSmall(content, position) && !hasItsName && !isSameFile(subject, position) && !content.gzipHash
}

/**
 * Orders equally long matches. A rotated file must take the position of its active file, and not that of an equal file
 * that was deleted long ago. Otherwise the next active file with these bytes would continue the position that is left.
 */
function rankOf(subject: Subject, position: Position): number {
  if (subject.isRotated && !position.isRotated && subject.stem === position.stem) return 0
  return position.holder === undefined ? 1 : 2
}

async function matchCandidates(
  subject: Subject,
  marks: string,
  candidates: readonly Position[],
  signal: AbortSignal,
): Promise<Verdict | undefined> {
  const { content } = subject
  let doubt: Doubt | undefined
  let hasTwin = false
  for (const position of candidates) {
    // Continuing a shorter match would repeat the lines up to the end of the longer one.
    // But if the longer one only shares a banner with this file, it must not hide a match that goes further.
    const sharesBanner = doubt?.reason === 'edited' && !coversHead(content, doubt.position!)
    if (doubt !== undefined && content.size > position.offset && !(sharesBanner && hasAllMarks(position.marks))) break
    // Nothing truncates a rotated file, so it could only be one more twin. Opening each would take quadratic time.
    const { holder } = position
    if (hasTwin && holder !== undefined && position.isRotated && !isPair(subject, position)) continue

    const relation = holder === undefined ? 'gone' : await compare(subject, holder.path, position, signal)
    if (relation === 'different' || (relation === 'gone' && provesTooLittle(subject, position))) continue
    const copy = { ...copyOf(position), isRoutine: isRotatedCopy(subject, position) }
    if (relation === 'equal' || relation === 'shorter') {
      if (isPair(subject, position) && subject.isSettled) return { kind: 'doubt', doubt: { ...copy, isRoutine: true } }
      hasTwin = true
      if (content.size < PROOF_BYTES && subject.isSettled) continue
      doubt ??= relation === 'equal' ? duplicateOf(position, holder!.path) : copy
    } else if (await continues(content, position)) {
      return { kind: 'continues', position }
    } else if (isShortCopy(subject, marks, position)) {
      doubt ??= copy
    } else if (content.size < position.offset && !subject.isSettled) {
      // It may be an upload in progress.
      doubt ??= { ...copyOf(position), isGuess: true }
    } else if (coversHead(content, position) || !isSuccessor(subject, position)) {
      // Otherwise only the first lines are known to be equal, and those are the banner that the writer repeats.
      doubt ??= editOf(position)
    }
  }
  return doubt && { kind: 'doubt', doubt }
}

/** Whether it looks like a copy that was made before the last lines were read, and the fingerprint covers its start. */
function isShortCopy(subject: Subject, marks: string, position: Position): boolean {
  const { content } = subject
  if (content.size >= position.offset) return false
  const isVerified = coversHead(content, position) || !hasAllMarks(marks)
  return isVerified && (isRotatedCopy(subject, position) || isSmall(content, position))
}

/** Whether this is what compression or copytruncate makes of a file. */
export function isRotatedCopy({ content, isRotated, active }: Subject, original: Position): boolean {
  if (!isRotated && active?.stem !== original.stem) return false
  return content.gzipHash !== '' ? original.gzipHash === '' : !original.isRotated
}

/**
 * Rule 3 for an original that has no position yet. If copytruncate's small copy were stored first, rule 2 would not let the
 * original continue it, and its lines would be stored twice.
 */
async function mayBeFreshCopy({ content, isSettled, active }: Subject, signal: AbortSignal): Promise<boolean> {
  if (active === undefined || isSettled || content.size >= PROOF_BYTES) return false
  return withOther(active.path, signal, false, async file => {
    const { head } = await contentOf(file)
    return head.subarray(0, content.size).equals(content.head)
  })
}

function compare(subject: Subject, path: string, position: Position, signal: AbortSignal): Promise<Relation> {
  const { content } = subject
  const sample = position.holder?.sample
  return withOther<Relation>(path, signal, 'gone', async file => {
    const other = await contentOf(file)
    const end = Math.min(content.size, other.size)
    const isEqual =
      headOf(content, end) === headOf(other, end) && (await windowOf(content, end)).equals(await windowOf(other, end))
    // This comes last, because a truncation before it would have made the files look different.
    if (!(await continues(other, position)) || (sample && !(await continues(other, sample)))) return 'gone'
    if (!isEqual) return 'different'
    if (content.size === other.size) return 'equal'
    if (content.size < other.size) return 'shorter'
    return other.size < PROOF_BYTES && !isPair(subject, position) ? 'different' : 'longer'
  })
}

async function isStillThere(position: Position, signal: AbortSignal): Promise<boolean> {
  if (position.holder === undefined) return false
  return withOther(position.holder.path, signal, false, async file => {
    if (file.gzipHash !== '' && file.gzipHash === position.gzipHash) return true
    return continues(await contentOf(file), position)
  })
}

/** Whether a position was read from this very file. Without birth times, the bytes must confirm the inode number. */
export async function wasReadFrom(path: string, inode: Inode, position: Position, signal: AbortSignal) {
  if (isSameFile(inode, position)) return true
  const hasItsBytes = async (file: OpenFile) => continues(await contentOf(file), position)
  return (await OpenFile.use(path, signal, hasItsBytes).catch(ignoreUnreadable)) === true
}

/** A file that cannot be read must not hold up the one that is being identified. */
function withOther<R>(path: string, signal: AbortSignal, ifUnreadable: R, action: (file: OpenFile) => Promise<R>) {
  return OpenFile.use(path, signal, action).catch(error => {
    signal.throwIfAborted()
    if (error instanceof FileChanged || !(error instanceof UnreadableFile)) throw error
    return ifUnreadable
  })
}

function isSmall(content: Content, position: Known): boolean {
  return Math.min(content.size, position.offset) < PROOF_BYTES
}

/** Whether the content is long enough to be compared with the position's `head`. */
function coversHead(content: Content, position: Position): boolean {
  return content.size >= Math.min(position.offset, HEAD_BYTES)
}

/** Whether the file has the name that the stored one had before its rotation. */
function isSuccessor(file: Place, position: Place): boolean {
  return file.stem === position.stem && hasLostSuffix(file, position)
}

/** Rotation adds a suffix or changes it, but never removes it. */
function hasLostSuffix(file: Place, position: Place): boolean {
  return position.isRotated && !file.isRotated
}
