import type { Manifest } from '../../codec/metadata/manifest.js'
import type { Epoch } from '../../codec/record/format.js'
import { WalError } from '../../core/errors.js'
import type { SegmentFile } from '../model/segment.js'
import type { LazySegment } from './lazy-segment.js'
import { followLinks, type Links } from './links.js'

export interface Chain extends Omit<Links, 'links'> {
  /** The segments the log consists of, oldest first; the last one is the newest. Empty only while a log is being created. */
  linked: SegmentFile[]
  /** Those in front of them that an inventory tells of; see known-chain.ts. */
  older?: readonly LazySegment[]
}

/**
 * Follows the links from the newest segment down to the one that holds the log's first index. Throws WAL_CORRUPT for whatever the rules
 * of docs/reference/format.md do not explain; decides nothing about the newest segment's content.
 */
export function buildChain(files: readonly SegmentFile[], manifest: Manifest): Chain {
  const links = followLinks(files, manifest)
  const step = links.next()
  if (step.done) {
    const { links, firstIndex, below, dead } = step.value
    return { linked: links.map(({ file }) => file), firstIndex, below, dead }
  }
  const { kind, message, segment, offset, firstIndex, lastIndex } = step.value.finding
  const place = { ...(segment !== undefined && { segment }), ...(offset !== undefined && { offset }) }
  const range = { ...(firstIndex !== undefined && { firstIndex }), ...(lastIndex !== undefined && { lastIndex }) }
  const advice = 'Restore what is missing or was replaced, or see verifyWal and repairWal.'
  throw new WalError('WAL_CORRUPT', `${message} ${advice}`, { kind, ...place, ...range })
}

/** A durable position some file of the log claims, with the epoch it was reached in. */
export interface Claim {
  epoch: Epoch
  segmentId: number
  offset: number
  index: number
}

/**
 * What a claim of durability still binds: an offset in the newest segment and a last index. Later epochs may have taken
 * back what lies at or above their start, so of an older epoch's claim only what lies below binds.
 */
export function boundBy(
  claim: Claim,
  linked: readonly SegmentFile[],
  older: readonly LazySegment[] = [],
): { offset: number; lastIndex: number } {
  const newest = linked.at(-1)!
  let lastIndex = claim.index
  for (const { header } of linked) {
    if (header.epoch.counter > claim.epoch.counter) lastIndex = Math.min(lastIndex, header.epoch.startIndex - 1)
  }
  // Along the chain epochs only rise, and most claims are of the latest.
  for (let i = older.length - 1; i >= 0 && older[i]!.header.epoch.counter > claim.epoch.counter; i--)
    lastIndex = Math.min(lastIndex, older[i]!.header.epoch.startIndex - 1)
  const { counter, id } = newest.header.epoch
  // Later epochs begin inside of the segment, behind what they found there.
  const sameHistory = claim.epoch.counter > counter || (claim.epoch.counter === counter && claim.epoch.id === id)
  return { offset: sameHistory && claim.segmentId === newest.id ? claim.offset : 0, lastIndex }
}
