import type { Epoch } from '../codec/record/format.js'
import type { WalErrorCode } from '../core/errors.js'
import type { Segment } from '../segments/model/segment.js'

/** What a directory that is to become, or is, a standby has of a log. */
export interface Have {
  logId: string
  /** 'writer': entries were appended to it by its own; 'standby': nobody has ever but the one whose log it is. */
  role: 'writer' | 'standby'
  /** Segments, oldest first; salts tell files of one id apart. */
  segments: readonly { id: number; salt: string }[]
  /** Up to where its bytes are those of the log, as far as it was told. */
  segmentId: number
  offset: number
  index: number
  /** The one that entry belongs to; undefined where it has none. */
  epoch: Epoch | undefined
}

/** The log, as its writer has it. */
export interface Served {
  logId: string
  segments: readonly Pick<Segment, 'id' | 'header' | 'end' | 'contentStart' | 'lastIndex'>[]
  firstIndex: number
  /** As far back as is known; oldest first. */
  epochs: readonly Epoch[]
}

export type BaseReason = 'empty' | 'gap' | 'diverged'

export type Plan =
  /** What it has is the beginning of the log: it gets what follows. */
  | { kind: 'continue'; segmentId: number; offset: number }
  /** It gets the log anew. `lost`: entries between what it has and what there is, or that it has and the log has not. */
  | { kind: 'base'; reason: BaseReason; lost?: { firstIndex: number; lastIndex: number } }
  | { kind: 'refuse'; code: WalErrorCode; message: string; firstIndex?: number; lastIndex?: number }

/** How a standby goes on, decided from what both sides have. Pure. */
export function planFor(have: Have | undefined, served: Served, mayDiscard: boolean): Plan {
  if (have === undefined) return { kind: 'base', reason: 'empty' }
  if (have.logId !== served.logId) return otherLog(have, served)
  const lost = divergence(have, served)
  if (lost === 'newer') return newer(have, served)
  if (lost !== undefined) return have.role === 'standby' || mayDiscard ? diverged(lost) : refuseDiverged(lost)
  return continueFrom(have, served)
}

function otherLog(have: Have, served: Served): Plan {
  const message = `The directory holds another log (${have.logId}) than the one that is served (${served.logId}). Give the standby a directory of its own.`
  return { kind: 'refuse', code: 'WAL_MISMATCH', message }
}

function newer({ epoch }: Have, { epochs }: Served): Plan {
  const message = `The copy has a later history of this log (epoch ${epoch!.counter}) than its writer (epoch ${epochs.at(-1)!.counter}): somebody else has taken over, or the writer's directory was restored from an older copy. Promote the copy, or take it away.`
  return { kind: 'refuse', code: 'WAL_FENCED', message }
}

type Lost = { firstIndex: number; lastIndex: number }

function diverged(lost: Lost): Plan {
  return { kind: 'base', reason: 'diverged', lost }
}

function refuseDiverged({ firstIndex, lastIndex }: Lost): Plan {
  const message = `The directory holds entries ${firstIndex} to ${lastIndex} that the log it is to follow does not have: they were appended by a writer that was taken over. Save them, or start with onDiverged: 'set-aside', which keeps the old log in standby/.`
  return { kind: 'refuse', code: 'WAL_FENCED', message, firstIndex, lastIndex }
}

/** Entries of the copy that are no part of the log; undefined: none. 'newer': it is the log that is behind. */
function divergence({ index, epoch }: Have, { epochs, segments }: Served): Lost | 'newer' | undefined {
  if (epoch === undefined) return undefined
  const last = epochs.at(-1)!
  const same = epochs.find(({ counter }) => counter === epoch.counter)
  if (epoch.counter > last.counter) return 'newer'
  const later = epochs.filter(({ counter }) => counter > epoch.counter).map(({ startIndex }) => startIndex)
  if (same !== undefined && same.id !== epoch.id) later.push(Math.min(same.startIndex, epoch.startIndex))
  const firstIndex = Math.min(...later, segments.at(-1)!.lastIndex + 1)
  return firstIndex <= index ? { firstIndex, lastIndex: index } : undefined
}

function continueFrom(have: Have, served: Served): Plan {
  const salts = new Map(have.segments.map(({ id, salt }) => [id, salt]))
  const at = served.segments.findLastIndex(({ id, header }) => salts.get(id) === header.salt)
  const common = served.segments[at]
  if (common === undefined) return gap(have, served)
  const isIts = common.id === have.segmentId
  if (isIts && have.offset <= common.end.offset) return { kind: 'continue', segmentId: common.id, offset: have.offset }
  const next = served.segments[at + 1]
  // Its bytes end elsewhere than the log's: what follows is in the next one, or there is none and this is an older copy of the log.
  if (next === undefined) return gap(have, served)
  return { kind: 'continue', segmentId: next.id, offset: 0 }
}

function gap({ index }: Have, { firstIndex }: Served): Plan {
  const lost = firstIndex > index + 1 ? { lost: { firstIndex: index + 1, lastIndex: firstIndex - 1 } } : {}
  return { kind: 'base', reason: 'gap', ...lost }
}
