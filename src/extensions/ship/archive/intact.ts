// An object's checksum proves only that the store returned what was uploaded. This checks that the uploads form a log.
import { createFormat } from '../../../codec/create-format.js'
import { KnownEpochs } from '../../../segments/model/epoch.js'
import { emptyEnd, Segment } from '../../../segments/model/segment.js'
import { walkProducerSnapshot } from '../../../segments/reading/producers.js'
import { ScanFailure, startSegmentScan, walkSegment } from '../../../segments/reading/scan.js'
import type { Walk } from '../../../segments/reading/window.js'
import type { ArchiveFinding } from '../types.js'
import { type Archive, hasEntries } from './archive.js'
import type { Plan } from './plan.js'

/** Verifies the bytes of the segment at `slot` in a complete plan, and that they end where the next segment expects. */
export function* checkSegment(archive: Archive, plan: Plan, slot: number): Walk<ArchiveFinding | undefined> {
  const reason = yield* findDefect(archive.logId, plan, slot)
  if (reason === undefined) return undefined

  const { segment, lastIndex, extents } = plan.segments[slot]!
  const range = { firstIndex: segment.firstIndex, lastIndex }
  const message = `Segment ${segment.id} in the archive ${archive.name} is corrupt: ${reason}. The archive may mix two copies of the log. If the log is intact, ship it to a new archive. Otherwise, restore an earlier state with 'at' or --at.`
  return { kind: 'corrupt', object: extents.at(-1)!.object.name, ...(hasEntries(range) && range), message }
}

/** The CRC that the segment's last commit must have. Undefined if the restore writes the link to it. */
export function finalCrc({ segments, point, truncated }: Plan, slot: number): number | undefined {
  const next = segments[slot + 1]
  if (next === undefined) return truncated ? undefined : point.end.commitCrc
  return next.isBridged ? undefined : next.segment.predecessor?.commitCrc
}

function* findDefect(logId: string, plan: Plan, slot: number): Walk<string | undefined> {
  const { point } = plan
  const { segment: expected, offset, lastIndex } = plan.segments[slot]!
  const format = createFormat(point.format, logId)

  const window = yield { offset: 0, length: format.headerBytes }
  const found = format.decodeHeader(window.bytes.subarray(0, window.length))
  if (found.kind !== 'ok' || found.header.salt !== expected.salt) return 'invalid segment header'
  const { header, contentStart } = found
  if (new KnownEpochs({ epochs: [...point.epochs], newestId: point.segment.id }).contradict(header.id, header.epoch))
    return 'its epoch is not part of this history'
  if ((yield* walkProducerSnapshot(found)) === undefined) return 'invalid producer snapshot'
  // openWal() refuses a newest segment that ends before the commits that crash recovery copied into it.
  const isNewest = slot === plan.segments.length - 1 && !plan.truncated
  if (isNewest && offset < header.publishedEnd) return 'it is shorter than its header records'

  const segment = new Segment(header, '', contentStart, { ...emptyEnd(header, contentStart), offset }, false)
  const state = startSegmentScan(format, segment)
  try {
    yield* walkSegment(format, segment, state, () => undefined)
  } catch (error) {
    if (error instanceof ScanFailure) return `${error.message} after entry ${state.verifiedIndex - 1}`
    throw error
  }

  const crc = finalCrc(plan, slot)
  const isComplete = state.verifiedEnd === offset && state.verifiedIndex > Math.min(lastIndex, plan.lastIndex)
  const isLinked = crc === undefined || crc === state.previousCrc
  return isComplete && isLinked ? undefined : 'it does not end with the expected commit'
}
