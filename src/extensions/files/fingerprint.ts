/* What the log remembers of a file and its stored bytes, and the comparisons that this allows. */
import { crc32OfAll } from '../../codec/bytes/crc32.js'
import type { Content } from './content.js'
import { hash } from './hash.js'
import type { Place } from './names.js'
import { WINDOW_BYTES } from './open-file.js'

export const CHECK_BITS = 24
const MARKED_LINES = 16
const MARK_LENGTH = 4

/** Without the device, whose number can change at a reboot. */
export interface Inode {
  readonly inode: string
  /** Tells a file from an earlier one with its inode number. Empty if the file system has no birth times. */
  readonly birth: string
}

/** The end of the stored bytes. */
export interface Progress {
  readonly offset: number
  /** A checksum of the WINDOW_BYTES before `offset`. */
  readonly check: number
}

/** The start of the stored bytes. It stops changing once HEAD_BYTES are stored. */
export interface Start {
  /** A hash of the first HEAD_BYTES. */
  readonly head: string
  /** A short hash of each of the first lines. Unlike `head`, they can be compared with a shorter or an edited file. */
  readonly marks: string
}

export interface Fingerprint extends Inode, Place, Start, Progress {
  /** Empty unless the file is gzip and is stored to its end. See OpenFile. */
  readonly gzipHash: string
}

/** Enough to recognize the first `offset` bytes of a file in another one. */
export type Prefix = Pick<Fingerprint, 'offset' | 'head' | 'check'>

/** A prefix, and the file that had it. */
export type Known = Prefix & Inode & Place

export async function prefixOf(content: Content): Promise<Prefix> {
  const offset = content.size
  return { offset, head: headOf(content, offset), check: checkOf(await windowOf(content, offset)) }
}

export function checkOf(window: Uint8Array): number {
  return crc32OfAll(window) & (2 ** CHECK_BITS - 1)
}

export function headOf({ head }: Content, offset: number): string {
  return hash(head.subarray(0, offset), 16)
}

export function windowOf(content: Content, offset: number): Promise<Buffer> {
  return content.read(Math.max(0, offset - WINDOW_BYTES), offset)
}

export function marksOf(content: Content, offset: number): string {
  const head = content.head.subarray(0, offset)
  let marks = ''
  for (let start = 0; start < head.length && !hasAllMarks(marks); ) {
    const end = head.indexOf(0x0a, start) + 1 || head.length
    marks += hash(head.subarray(start, end), MARK_LENGTH)
    start = end
  }
  return marks
}

export function withoutLastMark(marks: string): string {
  return marks.slice(0, -MARK_LENGTH)
}

/** If so, the file may have further lines, about which the marks say nothing. */
export function hasAllMarks(marks: string): boolean {
  return marks.length === MARKED_LINES * MARK_LENGTH
}

/** Whether the content begins with the stored bytes, as far as their first 16 KiB and their last 1 KiB show. */
export async function continues(content: Content, { offset, head, check }: Prefix): Promise<boolean> {
  if (content.size < offset || headOf(content, offset) !== head) return false
  return checkOf(await windowOf(content, offset)) === check
}

/**
 * Whether a file looks like an edit of a stored one: all marked lines are as before, or the first and at least half of
 * those after the first change. That must be three or more, because unrelated files can share a header and a trailer.
 */
export function resembles(marks: string, storedMarks: string): boolean {
  if (!marks.startsWith(storedMarks.slice(0, MARK_LENGTH))) return false
  const lines = splitMarks(marks)
  const storedLines = splitMarks(storedMarks)
  const firstChange = storedLines.findIndex((mark, i) => mark !== lines[i])
  if (firstChange < 0) return hasAllMarks(storedMarks)
  const later = new Set(storedLines.slice(firstChange))
  const kept = new Set(lines.slice(firstChange).filter(mark => later.has(mark)))
  return kept.size >= Math.max(3, later.size / 2)
}

function splitMarks(marks: string): string[] {
  return Array.from({ length: marks.length / MARK_LENGTH }, (_, i) =>
    marks.slice(i * MARK_LENGTH, (i + 1) * MARK_LENGTH),
  )
}

/** True unless the inode numbers or the birth times show that these are two files. */
export function mayBeSameFile(a: Inode, b: Inode): boolean {
  return a.inode === b.inode && (a.birth === b.birth || a.birth === '' || b.birth === '')
}

export function isSameFile(a: Inode, b: Inode): boolean {
  return a.inode === b.inode && a.birth === b.birth && a.birth !== ''
}
