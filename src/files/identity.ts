/*
 * Decides which stored file a file continues. Its bytes decide, so renames, copies, compression and a move to another
 * machine change nothing. The inode only says which file to compare with.
 */

import { crc32OfAll } from '../codec/bytes/crc32.js'
import { builtin } from '../util/builtins.js'
import { Content, FileChanged, HEAD_BYTES, UnreadableFile } from './content.js'
import type { Position, Progress } from './positions.js'
import type { BigIntStats } from './system.js'
import type { UnreadFile } from './types.js'

/** The bytes before an offset that its `check` covers. */
export const WINDOW_BYTES = 1024
/** Unrelated files often share fewer bytes than this: a header, a greeting, or the same small order. */
export const PROOF_BYTES = 1024
/** The first lines each have a mark, which tells a shorter file with the same header from a shorter copy. */
const MARKED_LINES = 16
const MARK_LENGTH = 4

function hash(data: string | Uint8Array, length: number): string {
  return builtin('crypto').createHash('sha256').update(data).digest('base64url').slice(0, length)
}

/** Without the device, whose number can change at a reboot. */
export const inodeOf = ({ ino, birthtimeNs }: BigIntStats): string => `${ino.toString(36)}.${birthtimeNs.toString(36)}`
export const checkOf = (window: Uint8Array): number => crc32OfAll(window) & 0xffffff
export const unrotated = (path: string): string => path.replace(/([._-]\d[\dT:._-]{0,40})?(\.gz)?$/, '')
/** A hash of the path within the folder, without its rotation suffix. A plus sign follows if it had one. */
const stemOf = (name: string) => hash(unrotated(name), 8) + (unrotated(name) === name ? '' : '+')
export const isRotated = ({ stem }: { stem: string }): boolean => stem.endsWith('+')
export const hasStemOf = (a: { stem: string }, b: { stem: string }): boolean => a.stem.startsWith(b.stem.slice(0, 8))
const headOf = ({ head }: Content, offset: number) => hash(head.subarray(0, offset), 16)
const windowOf = (content: Content, offset: number) => content.read(Math.max(0, offset - WINDOW_BYTES), offset)

function marksOf(head: Buffer): string {
  let marks = ''
  for (let start = 0, end = 0; start < head.length && marks.length < MARKED_LINES * MARK_LENGTH; start = end) {
    end = head.indexOf(0x0a, start) + 1 || head.length
    marks += hash(head.subarray(start, end), MARK_LENGTH)
  }
  return marks
}

/** What identifies a file whose first `offset` bytes are stored. It no longer depends on `offset` after the head. */
export function describe(content: Content, name: string, offset: number): Omit<Progress, 'offset' | 'check'> {
  const marks = marksOf(content.head.subarray(0, offset))
  return { inode: inodeOf(content.stats), stem: stemOf(name), head: headOf(content, offset), marks }
}

/** Whether the content begins with the stored bytes, as far as their first 16 KiB and their last 1 KiB show. */
export async function continues(content: Content, { offset, head, check }: Position): Promise<boolean> {
  if (content.size < offset || headOf(content, offset) !== head) return false
  return checkOf(await windowOf(content, offset)) === check
}

export interface Doubt {
  readonly reason: UnreadFile['reason']
  readonly detail: string
  readonly position?: Position
}

export interface Surroundings {
  readonly positions: Iterable<Position>
  /** The path of the file that a position was last read from, if that file still exists. */
  pathOf(position: Position): string | undefined
  readonly isSettled: boolean
  /** Whether a last line without a newline counts. */
  readonly keepsRest: boolean
  /** Called for a new file if the previous file of its name is gone, and no file continues that one. */
  onReplaced(position: Position): void
}

/** Returns the position that the content continues, a doubt, or undefined for a new file. */
export async function identify(
  content: Content,
  name: string,
  around: Surroundings,
): Promise<Position | Doubt | undefined> {
  const end = around.keepsRest || content.size >= HEAD_BYTES ? content.size : content.head.lastIndexOf(0x0a) + 1
  if (end === 0) return unterminated(content.size)
  const file = describe(content, name, end)
  const { inode, marks } = file
  // Rotation adds a suffix or changes it, but never removes it.
  const isHeirOf = (position: Position) =>
    content.isCompressed ||
    position.inode === inode ||
    position.stem === file.stem ||
    (isRotated(file) && hasStemOf(position, file))
  const candidates: Position[] = []
  let predecessor: Position | undefined
  for (const position of around.positions) {
    if (marks.startsWith(position.marks) || position.marks.startsWith(marks)) candidates.push(position)
    if (position.inode === inode || hasStemOf(position, file)) predecessor = position
  }

  // The longest match decides. Of equal ones, a file that is gone comes first.
  const isListed = (position: Position) => Number(around.pathOf(position) !== undefined)
  let doubt: Doubt | undefined
  let hasTwin = false
  for (const position of candidates.sort((a, b) => b.offset - a.offset || isListed(a) - isListed(b))) {
    const { offset } = position
    if (doubt !== undefined && content.size > offset) break
    const isSmall = Math.min(content.size, offset) < PROOF_BYTES
    const other = around.pathOf(position)
    // Nothing truncates a rotated file, so it could only be one more twin.
    if ((isSmall && !isHeirOf(position)) || (hasTwin && other !== undefined && isRotated(position))) continue
    const canCompareHead = content.size >= Math.min(offset, HEAD_BYTES)
    if (canCompareHead && headOf(content, offset) !== position.head) continue

    const relation = other === undefined ? 'gone' : await compare(content, other, position)
    if (relation === 'different' || (relation === 'longer' && isSmall)) continue
    if (relation === 'equal' || relation === 'shorter') {
      hasTwin = true
      if (isSmall && around.isSettled) continue
      if (relation === 'equal') doubt ??= { reason: 'duplicate', detail: `${other} has the same bytes`, position }
      else doubt ??= copy(position)
    } else if (await continues(content, position)) return position
    else {
      // An upload in progress is shorter than what was read, and so is the copy that copytruncate leaves.
      const isStart = (canCompareHead || marks.length < MARKED_LINES * MARK_LENGTH) && (isSmall || isRotated(file))
      doubt ??= content.size < offset && (isStart || !around.isSettled) ? copy(position) : edited(position)
    }
  }
  if (doubt !== undefined || predecessor === undefined) return doubt

  const other = around.pathOf(predecessor)
  if (other !== undefined && (await compare(content, other, predecessor)) !== 'gone') return undefined
  if (resembles(marks, predecessor.marks)) return edited(predecessor)
  around.onReplaced(predecessor)
  return undefined
}

/** Compares the content with the file that has a position, unless that file has lost the stored bytes or is unreadable. */
function compare(content: Content, path: string, position: Position) {
  return Content.use(path, async other => {
    const end = Math.min(content.size, other.size)
    const isEqual =
      headOf(content, end) === headOf(other, end) && (await windowOf(content, end)).equals(await windowOf(other, end))
    // This comes last, because a truncation before it would have made the files look different.
    if (!(await continues(other, position))) return 'gone'
    if (!isEqual) return 'different'
    if (content.size === other.size) return 'equal'
    return content.size > other.size ? 'longer' : 'shorter'
  }).catch(error => {
    if (error instanceof FileChanged || !(error instanceof UnreadableFile)) throw error
    return 'gone' as const
  })
}

/** After an edit, the first line and at least three later ones are as before. A header and a trailer are less. */
function resembles(marks: string, stored: string): boolean {
  const [lines, storedLines] = [marks.match(/.{4}/g) ?? [], stored.match(/.{4}/g) ?? []]
  const shared = storedLines.findIndex((mark, i) => mark !== lines[i])
  if (shared < 0) return storedLines.length === MARKED_LINES
  const later = new Set<string>(storedLines.slice(shared))
  const known = new Set(lines.slice(shared).filter(mark => later.has(mark)))
  return shared > 0 && known.size >= Math.max(3, later.size / 2)
}

export function unterminated(bytes: number): Doubt {
  return { reason: 'unterminated', detail: `Its last ${bytes} bytes have no newline` }
}

function copy(position: Position): Doubt {
  return {
    reason: 'copy',
    detail: `It looks like the start of a file that was stored up to byte ${position.offset}`,
    position,
  }
}

function edited(position: Position): Doubt {
  const detail = `It resembles a file that was stored up to byte ${position.offset} and is gone, but it does not continue that file`
  return { reason: 'edited', detail, position }
}
