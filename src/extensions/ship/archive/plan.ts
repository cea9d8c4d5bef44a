// Works out which extents make up a state of the log, and which entries a hole in the archive affects.

import type { Epoch } from '../../../codec/record/format.js'
import { survivingIndex } from '../../../common/position.js'
import { bisect } from '../../../util/arrays.js'
import { type Archive, type EntryRange, type Hole, hasEntries, type LocatedExtent, objectName } from './archive.js'
import { type Extent, HEADER_BYTES, type RestorePoint, type SegmentRef, tryDecodeHeader } from './object.js'

export interface PlannedSegment {
  segment: SegmentRef
  /** Where the segment ends in this state. The archive may hold more of it. */
  offset: number
  lastIndex: number
  /** Empty if the segment header is lost, because no entry can be verified without it. */
  extents: LocatedExtent[]
  /** The header does not link to the previous segment of the plan. See `findBridges()`. */
  isBridged?: true
}

/** Entries whose data is lost. It was uploaded before or under the sequence number `before`. */
export interface MissingRange extends EntryRange {
  before: number
  /** The entries were never uploaded. */
  isGap?: true
}

export interface Plan extends EntryRange {
  point: RestorePoint
  /** Oldest first. */
  segments: PlannedSegment[]
  missing: MissingRange[]
  /** Whether the state ends before the point does. */
  truncated: boolean
}

/**
 * Groups extents by segment salt. A segment that is uploaded again replaces its earlier extents, but a refresh only
 * with its first extent that is not tentative.
 */
export function groupBySegment<E extends Extent>(extents: readonly E[]): Map<string, E[]> {
  const groups = new Map<string, E[]>()
  const refreshes = new Map<string, E[]>()
  for (const extent of extents) {
    const { salt } = extent.segment
    const refresh = extent.start === 0 ? undefined : refreshes.get(salt)
    if (extent.tentative) {
      refreshes.set(salt, [...(refresh ?? []), extent])
      continue
    }

    refreshes.delete(salt)
    const earlier = groups.get(salt) ?? []
    // After a refresh was abandoned, the active segment continues its earlier copy.
    const group = refresh === undefined || earlier.at(-1)?.end.offset === extent.start ? earlier : refresh
    while (group.length > 0 && group.at(-1)!.end.offset > extent.start) group.pop()
    group.push(extent)
    groups.set(salt, group)
  }
  return groups
}

export function isContiguous(extents: readonly Extent[]): boolean {
  return extents.every(({ start }, i) => start === (extents[i - 1]?.end.offset ?? 0))
}

/** The index before which the extents of a segment may have stubs in place of truncated entries, or 0 if they have none. */
export function truncatedBefore(extents: readonly Extent[]): number {
  return extents.findLast(({ firstIndex, stubsBefore = 0 }) => stubsBefore > firstIndex)?.stubsBefore ?? 0
}

/** The newest epoch that a point has in common with a log, and the index up to which their histories agree. */
export function commonHistory(
  point: RestorePoint,
  epochs: readonly Epoch[],
): { epoch: Epoch; lastIndex: number } | undefined {
  const ids = new Set(epochs.map(({ id }) => id))
  const epoch = [point.lastEntryEpoch, ...point.epochs].findLast(epoch => epoch && ids.has(epoch.id))
  if (!epoch) return undefined
  const lastIndex = Math.min(point.end.lastIndex, survivingIndex(epoch, epochs), survivingIndex(epoch, point.epochs))
  return { epoch, lastIndex }
}

/**
 * Plans the state of `point`, optionally with an earlier first index.
 *
 * If the log has resumed from a disk snapshot, and the archive has then lost an object, the plan can lack entries that only
 * the original log had erased. verifyArchive() finds that.
 */
export async function planRestore(archive: Archive, point: RestorePoint, firstIndex = point.firstIndex): Promise<Plan> {
  const plan = buildPlan(point, firstIndex, await archive.extents(point.base, point.sequence))
  if (plan.missing.length === 0) return plan
  // The shipper may have uploaded the lost segments again since. A later stub may stand for a deletion that the point
  // lacks, so a segment that has one keeps the uploads that it had.
  const all = (await archive.extents(point.base, Infinity)).filter(({ generation }) => generation <= point.generation)
  const isLater = ({ sequence }: Extent) => sequence > point.sequence
  const erased = new Set(
    all.filter(extent => isLater(extent) && extent.stubsBefore !== undefined).map(({ segment }) => segment.salt),
  )
  const usable = all.filter(extent => !(isLater(extent) && erased.has(extent.segment.salt)))
  const repaired = buildPlan(point, firstIndex, usable)
  return repaired.missing.length === 0 ? repaired : plan
}

/**
 * Plans the state of `point` preceded by the archived entries that the log has deleted since. If entries up to `index`
 * were never shipped, starts after them.
 */
export async function planFullHistory(archive: Archive, point: RestorePoint, index: number): Promise<Plan> {
  const extents = await archive.extents(archive.firstSequence, point.sequence)
  const best = await withoutRefreshes(archive, await withoutAbandoned(archive, extents, point), point)
  const plan = buildPlan(point, 0, best, await findBridges(archive, extents), extents)
  // A range that precedes every hole was not lost by the store.
  const firstHole = archive.holes()[0]?.first ?? Infinity
  const gap = plan.missing.findLast(
    ({ firstIndex, before, isGap }) => firstIndex <= index && (isGap || before < firstHole),
  )
  const start = plan.segments.findIndex(
    ({ segment, extents }) => extents.length > 0 && segment.lowestIndex > (gap?.lastIndex ?? -1),
  )
  // compact() erases what truncateBefore() has removed. If the archive has only such an upload, that is a gap too.
  const erasedBefore = ({ extents }: PlannedSegment) =>
    truncatedBefore(extents.filter(({ firstIndex }) => firstIndex <= index))
  const lastErased = plan.segments.findLastIndex(planned => erasedBefore(planned) > 0)
  const segments = plan.segments.slice(Math.max(start, lastErased))
  const oldest = segments[0]!
  const firstIndex = Math.max(oldest.segment.lowestIndex, Math.min(erasedBefore(oldest), oldest.lastIndex + 1))
  return { ...plan, firstIndex, segments, missing: plan.missing.filter(({ lastIndex }) => lastIndex >= firstIndex) }
}

/**
 * Leaves out the extents whose segment was uploaded again before any restorable point had them. They never counted as
 * shipped, and can hold the entries or stubs of a lost machine, which the log that continued the archive never had.
 * The same holds for stubs in a gap, whose segment that log deleted before it could upload it again.
 */
async function withoutAbandoned(
  archive: Archive,
  extents: readonly LocatedExtent[],
  point: RestorePoint,
): Promise<LocatedExtent[]> {
  const points = (await archive.restorablePoints(archive.firstSequence, point.sequence)).map(({ sequence }) => sequence)
  const hasStubsInGap = ({ stubsBefore, firstIndex }: Extent) =>
    stubsBefore !== undefined && point.gaps?.some(gap => gap.firstIndex <= firstIndex && firstIndex <= gap.lastIndex)

  const restartedAt = new Map<string, number>()
  const kept: LocatedExtent[] = []
  for (const extent of extents.toReversed()) {
    const { segment, sequence, start, tentative } = extent
    const shippedAt = points[bisect(0, points.length, at => points[at]! >= sequence)] ?? point.sequence
    if (shippedAt < (restartedAt.get(segment.salt) ?? Infinity) && !hasStubsInGap(extent)) kept.push(extent)
    if (start === 0 && !tentative) restartedAt.set(segment.salt, sequence)
  }
  return kept.reverse()
}

/** The restore point that precedes a segment, and the index up to which its entries are that segment's history. */
interface Bridge {
  point: RestorePoint
  lastIndex: number
}

/**
 * Finds the history of the segments whose link leads nowhere in the archive, by salt.
 *
 * A log may delete a segment once its entries are shipped, although it ends in commits without entries that are not,
 * such as empty batches. And a truncation of all remaining entries starts a segment without any link. In both cases,
 * the epochs of the points before and after the segment's first upload show which entries it continues.
 */
async function findBridges(archive: Archive, extents: readonly LocatedExtent[]): Promise<Map<string, Bridge>> {
  const ends = new Set(extents.map(({ segment, end }) => `${segment.id}:${end.commitCrc}`))
  const firstUploads = new Map(extents.toReversed().map(extent => [extent.segment.salt, extent]))

  const bridges = new Map<string, Bridge>()
  for (const { segment, sequence, generation } of firstUploads.values()) {
    const { predecessor } = segment
    if (predecessor && (predecessor.salt !== null || ends.has(`${predecessor.id}:${predecessor.commitCrc}`))) continue

    const point = await archive.findPoint(sequence - 1, 'backward')
    if (point === undefined) continue
    // A lost object may have had the link, which must be reported as corruption.
    if (archive.holes(point.sequence).some(({ first }) => first < sequence)) continue

    const next = await archive.findPoint(sequence, 'forward')
    const common = next?.generation === generation ? commonHistory(point, next.epochs) : undefined
    const lastIndex = Math.min(common?.lastIndex ?? 0, segment.lowestIndex - 1)
    if (lastIndex > 0) bridges.set(segment.salt, { point, lastIndex })
  }
  return bridges
}

/**
 * Keeps only the best complete upload of each segment that starts before the point's first index. The newest upload can
 * have stubs in place of the entries that the log had truncated, or be unfinished because the log deleted it.
 */
async function withoutRefreshes(
  archive: Archive,
  extents: readonly LocatedExtent[],
  point: RestorePoint,
): Promise<LocatedExtent[]> {
  const uploadsBySalt = new Map<string, LocatedExtent[][]>()
  for (const extent of extents) {
    if (extent.segment.firstIndex >= point.firstIndex) continue
    const uploads = uploadsBySalt.get(extent.segment.salt) ?? []
    if (extent.start === 0 || uploads.length === 0) uploads.push([])
    uploads.at(-1)!.push(extent)
    uploadsBySalt.set(extent.segment.salt, uploads)
  }

  // The last commit of each sealed segment, according to its most recently uploaded successor.
  const finalCrcs = new Map(extents.map(({ segment: { predecessor } }) => [predecessor?.id, predecessor?.commitCrc]))
  finalCrcs.delete(point.segment.id)

  const replacements = new Map<LocatedExtent, LocatedExtent[]>()
  for (const uploads of uploadsBySalt.values()) {
    const ends = uploads.map(upload => upload.at(-1)!)
    // Another owner may have continued the same segment differently.
    const { generation, segment } = ends.at(-1)!
    const { end } = ends
      .filter(last => last.generation === generation || last.end.commitCrc === finalCrcs.get(segment.id))
      .reduce(furthest)
    const isComplete = (upload: LocatedExtent[], i: number) =>
      isContiguous(upload) && ends[i]!.end.offset === end.offset && ends[i]!.end.commitCrc === end.commitCrc
    const best = withMostEntries(uploads.filter(isComplete))
    if (best === undefined) continue
    for (const extent of uploads.flat()) replacements.set(extent, [])
    replacements.set(best[0]!, await spliceUploads(archive, best, uploads))
  }

  return extents.flatMap(extent => replacements.get(extent) ?? extent)
}

/**
 * Fills the stubs of truncated entries in a complete upload from the uploads of other owners, which end elsewhere. A log
 * can have appended to a segment and erased its first entries before it takes an archive over. A stub has the offset,
 * length and checksum of its entry, so the pieces form a valid segment.
 */
async function spliceUploads(
  archive: Archive,
  complete: LocatedExtent[],
  uploads: readonly LocatedExtent[][],
): Promise<LocatedExtent[]> {
  const fuller = uploads
    .filter(upload => isContiguous(upload) && truncatedBefore(upload) < truncatedBefore(complete))
    .sort((a, b) => truncatedBefore(a) - truncatedBefore(b))
  const pieces: LocatedExtent[] = []
  for (const upload of fuller) pieces.push(...(await commonExtents(archive, upload, complete)))

  const { end } = complete.at(-1)!
  const spliced: LocatedExtent[] = []
  for (const piece of [...pieces, ...complete]) {
    const previous = spliced.at(-1)?.end
    const start = previous?.offset ?? 0
    if (start >= Math.min(piece.end.offset, end.offset)) continue
    spliced.push({
      ...piece,
      start,
      payloadOffset: piece.payloadOffset + start - piece.start,
      firstIndex: previous === undefined ? piece.firstIndex : previous.lastIndex + 1,
      end: piece.end.offset < end.offset ? piece.end : end,
      tentative: undefined,
    })
  }
  return spliced
}

/** The first extents of `upload`, as far as the epochs prove that `other` has the same entries. */
async function commonExtents(
  archive: Archive,
  upload: readonly LocatedExtent[],
  other: readonly LocatedExtent[],
): Promise<LocatedExtent[]> {
  const pointOf = async ({ sequence, generation }: LocatedExtent) => {
    const point = await archive.findPoint(sequence, 'forward')
    return point?.generation === generation ? point : undefined
  }
  const [point, otherPoint] = [await pointOf(upload.at(-1)!), await pointOf(other.at(-1)!)]
  if (point === undefined || otherPoint === undefined) return []

  const commonIndex = commonHistory(point, otherPoint.epochs)?.lastIndex ?? -1
  // After a rollback, a stub can stand for a key that the other log never deleted.
  if (commonIndex < point.end.lastIndex && upload.some(({ stubsBefore }) => stubsBefore !== undefined)) return []
  return upload.filter(({ end }) => Math.min(end.lastIndex, other.at(-1)!.end.lastIndex) <= commonIndex)
}

/**
 * Chooses among uploads of the same commits, oldest first. One owner only ever adds stubs. A later owner can have
 * fewer, because a rollback undoes the deletion of a key.
 */
function withMostEntries(uploads: readonly LocatedExtent[][]): LocatedExtent[] | undefined {
  return (
    uploads.find(upload => upload.every(({ stubsBefore }) => stubsBefore === undefined)) ??
    uploads.toSorted((a, b) => truncatedBefore(a) - truncatedBefore(b) || b[0]!.generation - a[0]!.generation)[0]
  )
}

function furthest<E extends Extent>(a: E, b: E): E {
  return b.end.offset > a.end.offset ? b : a
}

type Link = Pick<PlannedSegment, 'segment' | 'offset' | 'lastIndex'>

function linkTo({ segment, end }: RestorePoint): Link {
  return { segment, offset: end.offset, lastIndex: end.lastIndex }
}

/**
 * Follows the predecessor links from the point's newest segment down to `firstIndex`. The bytes come from `extents`. The
 * links come from `allExtents`, because an upload whose bytes are not used may be the only one that identifies a link.
 */
function buildPlan(
  point: RestorePoint,
  firstIndex: number,
  extents: readonly LocatedExtent[],
  bridges?: Map<string, Bridge>,
  allExtents = extents,
): Plan {
  const groups = groupBySegment(extents)
  // A segment that is uploaded again after the log has deleted its predecessor no longer knows that one's salt.
  const linkedRefs = new Map(
    allExtents.filter(({ segment }) => segment.predecessor?.salt).map(({ segment }) => [segment.salt, segment]),
  )

  const segments: PlannedSegment[] = []
  const missing: MissingRange[] = []
  let link: Link | undefined = linkTo(point)
  let before = point.sequence
  // A bridge can lead to a point whose last entries were truncated later.
  let maxIndex = Infinity

  while (link !== undefined) {
    const { segment, offset }: Link = link
    const own: LocatedExtent[] = (groups.get(segment.salt) ?? []).filter(({ start }) => start < offset)
    const planned = { ...link, lastIndex: Math.min(link.lastIndex, maxIndex), extents: own[0]?.start === 0 ? own : [] }
    const uploadedAt = own[0]?.sequence ?? before
    if (segment.lowestIndex <= maxIndex) {
      segments.push(planned)
      for (const range of missingRanges(planned, planned.extents.length > 0 ? before : uploadedAt)) missing.push(range)
      maxIndex = Infinity
    }
    before = uploadedAt

    const bridge: Bridge | undefined = bridges?.get(segment.salt)
    if (bridge !== undefined && bridge.point.segment.id < segment.id) {
      const gap = { firstIndex: bridge.lastIndex + 1, lastIndex: Math.min(segment.lowestIndex - 1, maxIndex) }
      if (hasEntries(gap)) missing.push({ ...gap, before, isGap: true })
      segments.at(-1)!.isBridged = true
      maxIndex = Math.min(maxIndex, bridge.lastIndex)
      link = linkTo(bridge.point)
      continue
    }

    const { predecessor }: SegmentRef = linkedRefs.get(segment.salt) ?? segment
    if (predecessor === null || segment.lowestIndex <= firstIndex) break
    const linked: Extent | undefined =
      predecessor.salt === null
        ? allExtents.findLast(
            extent => extent.segment.id === predecessor.id && extent.end.commitCrc === predecessor.commitCrc,
          )
        : groups.get(predecessor.salt)?.[0]
    // Ids decrease along the links, so a forged cycle ends here.
    if (linked !== undefined && linked.segment.id < segment.id) {
      link = { segment: linked.segment, offset: predecessor.offset, lastIndex: predecessor.lastIndex }
      continue
    }

    // The link is lost. Continue with the newest older extent that the epochs prove to be part of this history.
    const older: Extent | undefined = extents.findLast(
      ({ segment: { id }, epoch, end }) =>
        id < Math.min(predecessor.id, segment.id) &&
        point.epochs.some(known => known.id === epoch.id) &&
        end.lastIndex <= survivingIndex(epoch, point.epochs),
    )
    link =
      older && older.end.lastIndex >= firstIndex
        ? { segment: older.segment, offset: older.end.offset, lastIndex: older.end.lastIndex }
        : undefined
    missing.push({
      firstIndex: (link?.lastIndex ?? 0) + 1,
      lastIndex: Math.min(predecessor.lastIndex, maxIndex),
      before,
    })
  }

  for (const range of missing) range.firstIndex = Math.max(range.firstIndex, firstIndex)
  missing.sort((a, b) => a.firstIndex - b.firstIndex)
  return { point, firstIndex, lastIndex: point.end.lastIndex, segments: segments.reverse(), missing, truncated: false }
}

function* missingRanges(
  { segment, extents, offset, lastIndex }: PlannedSegment,
  before: number,
): Generator<MissingRange> {
  let end = { offset: 0, lastIndex: segment.firstIndex - 1 }
  for (const extent of extents) {
    if (extent.start > end.offset)
      yield { firstIndex: end.lastIndex + 1, lastIndex: extent.firstIndex - 1, before: extent.sequence }
    end = extent.end
  }
  if (end.offset < offset) yield { firstIndex: end.lastIndex + 1, lastIndex, before }
}

/** Limits a plan to the extents needed up to `lastIndex`. */
export function truncatePlan(plan: Plan, lastIndex: number): Plan {
  if (lastIndex >= plan.lastIndex && plan.missing.length === 0) return plan

  // A segment that starts right after `lastIndex` is kept for its header, which may declare a gap or producer state.
  const segments = plan.segments.filter(
    ({ segment, extents }) => segment.firstIndex <= lastIndex + (extents.length > 0 ? 1 : 0),
  )
  const last = segments.pop()
  if (last === undefined) return { ...plan, lastIndex, segments, truncated: true }

  // An extent that starts right after `lastIndex` can begin with producer records, which belong to that state.
  const extents = last.extents.filter(({ start, firstIndex }) => start === 0 || firstIndex <= lastIndex + 1)
  while (extents.length > 1 && extents.at(-1)!.firstIndex > lastIndex && !isContiguous(extents)) extents.pop()
  segments.push({ ...last, extents, offset: Math.min(last.offset, extents.at(-1)?.end.offset ?? 0) })

  const isComplete = segments.every(
    (planned, i) =>
      isContiguous(planned.extents) &&
      (planned.extents.at(-1)?.end.offset ?? -1) >= planned.offset &&
      (i === 0 || planned.isBridged || planned.segment.predecessor?.id === segments[i - 1]!.segment.id),
  )
  // Lost bytes without entries, such as an empty segment, matter too if they precede the end.
  const missing = plan.missing
    .filter(({ firstIndex }) => firstIndex <= lastIndex + (isComplete ? 0 : 1))
    .map(range => ({ ...range, lastIndex: Math.min(range.lastIndex, lastIndex) }))
  return { ...plan, lastIndex, segments, missing, truncated: true }
}

export interface Loss extends EntryRange {
  hole: Hole
}

/** Attributes the missing ranges of a plan to the holes that caused them. */
export function lossesInPlan(archive: Archive, { missing }: Plan): Loss[] {
  if (missing.length === 0) return []
  const holes = archive.holes()
  const losses = new Map<string, Loss>()
  for (const { firstIndex, lastIndex, before } of missing) {
    const hole = holes.findLast(({ first }) => first <= before) ?? {
      name: objectName(before - 1),
      first: before - 1,
      last: before - 1,
      kind: 'missing',
    }
    losses.set(hole.name, { hole, firstIndex: losses.get(hole.name)?.firstIndex ?? firstIndex, lastIndex })
  }
  return [...losses.values()]
}

/** Estimates the entries in each hole from `first` on, using the headers of the neighboring objects. */
export async function estimateLosses(archive: Archive, first = 0): Promise<Loss[]> {
  const header = async (sequence: number) => {
    const [object] = archive.range(sequence, sequence)
    return object && (await archive.read(object)).header
  }

  const losses: Loss[] = []
  for (const hole of archive.holes(first)) {
    const own = await salvageHeader(archive, hole)
    const next = await header(hole.last + 1)
    const previous = (await header(hole.first - 1)) ?? losses.at(-1)

    const firstIndex =
      previous === undefined
        ? (archive.markers.at(-1)?.firstIndex ?? (next ?? own)?.originIndex ?? 1)
        : previous.lastIndex + 1
    // Without any header, assume that the hole held one entry.
    losses.push({
      hole,
      firstIndex,
      lastIndex: next === undefined ? (own?.lastIndex ?? firstIndex) : next.firstIndex - 1,
    })
  }
  return losses
}

async function salvageHeader(archive: Archive, { kind, name, last }: Hole) {
  const header = kind === 'corrupt' ? tryDecodeHeader(await archive.client.getPrefix(name, HEADER_BYTES)) : undefined
  return header?.last === last ? header : undefined
}

/** Like `estimateLosses()`, but without the entries that were uploaded again later. */
export async function unrepairedLosses(archive: Archive): Promise<Loss[]> {
  const losses = await estimateLosses(archive)
  if (losses.length === 0) return []
  const extents = (await archive.extents(losses[0]!.hole.last + 1, Infinity)).sort(
    (a, b) => b.end.lastIndex - a.end.lastIndex,
  )
  return losses.flatMap(loss => {
    // The log deletes its oldest entries first, so a repair covers a suffix of the loss.
    let { lastIndex } = loss
    for (const { sequence, firstIndex, end } of extents)
      if (sequence > loss.hole.last && end.lastIndex >= lastIndex) lastIndex = Math.min(lastIndex, firstIndex - 1)
    const rest = { ...loss, lastIndex }
    return loss.lastIndex < loss.firstIndex || hasEntries(rest) ? [rest] : []
  })
}
