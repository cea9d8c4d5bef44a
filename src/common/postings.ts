/* Searches that every key index shares. None of them reads more than a few postings beyond those that it returns. */

import { bisect } from '../util/arrays.js'
import type { IndexBounds, KeyVisitor } from './keys.js'

/**
 * The index and version of each entry of one key, oldest first. There is at least one. The newest is always cheap to
 * read, and reading backward is cheaper than reading forward.
 */
export interface Postings {
  readonly count: number
  indexAt(position: number): number
  versionAt(position: number): number
}

/** Positions in a list of postings: `start` inclusive, `end` exclusive. */
export interface PostingRange {
  readonly start: number
  readonly end: number
}

/** The number of postings up to `lastIndex`. */
function countUpTo(postings: Postings, lastIndex: number): number {
  const { count } = postings
  if (postings.indexAt(count - 1) <= lastIndex) return count
  return bisect(0, count - 1, position => postings.indexAt(position) > lastIndex)
}

/** Visits the postings up to `lastIndex`, newest first. Returns false if the visitor stopped. */
export function visitPostings(postings: Postings, lastIndex: number, visitor: KeyVisitor): boolean {
  for (let position = countUpTo(postings, lastIndex) - 1; position >= 0; position--) {
    if (!visitor(postings.indexAt(position), postings.versionAt(position))) return false
  }
  return true
}

/**
 * Narrows postings to an index range (`firstIndex` may be 0) and to the versions from `fromVersion`. Counts back from
 * the newest version, because versions restart after retention. `olderCount` is how many more precede these, or
 * undefined if that is unknown.
 */
export function selectPostings(
  postings: Postings,
  { firstIndex, lastIndex }: IndexBounds,
  fromVersion: number,
): PostingRange & { olderCount: number | undefined } {
  const end = countUpTo(postings, lastIndex)
  if (end === 0) return { start: 0, end, olderCount: undefined }
  const counted = fromVersion === 0 ? -1 : Math.min(end, end - 1 - (postings.versionAt(end - 1) - fromVersion))
  const start = Math.max(0, counted)
  const isInRange = (position: number) => postings.indexAt(position) >= firstIndex
  if (firstIndex === 0 || start === end || isInRange(start)) return { start, end, olderCount: start - counted }
  return { start: bisect(start, end, isInRange), end, olderCount: 0 }
}

/** The indexes of the first `limit` postings of a selection, oldest first. */
export function readPostings(postings: Postings, range: PostingRange, fromVersion: number, limit: number): number[] {
  // If a repair lost versions, counting back has gone too far.
  const isWanted = (position: number) => postings.versionAt(position) >= fromVersion
  const start =
    range.start === range.end || isWanted(range.start) ? range.start : bisect(range.start, range.end, isWanted)
  const indexes: number[] = []
  for (let position = Math.min(range.end, start + limit) - 1; position >= start; position--)
    indexes.push(postings.indexAt(position))
  return indexes.reverse()
}
