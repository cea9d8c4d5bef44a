import { sizes } from '../../core/tuning.js'
import type { Segment } from '../../segments/model/segment.js'
import type { EntryLocation } from './entry-location.js'

/** A requested index and its position (`at`) in the result. */
export interface Asked {
  readonly index: number
  readonly at: number
}

/** One read that covers several nearby entries of a segment. */
export interface CoalescedRead {
  readonly segment: Segment
  readonly asked: (Asked & { place: EntryLocation })[]
  readonly offset: number
  length: number
}

/** Groups nearby entries into shared reads. Entries that `locate` cannot find are read alone. */
export function coalesceReads(
  indexes: readonly number[],
  placeOf: (index: number) => { segment: Segment; place: EntryLocation } | undefined,
): { alone: Asked[]; groups: CoalescedRead[] } {
  const asked = Array.from(indexes, (index, at) => ({ index, at })).sort((a, b) => a.index - b.index)
  const alone: Asked[] = []
  const groups: CoalescedRead[] = []
  for (const one of asked) {
    const found = placeOf(one.index)
    if (found === undefined) alone.push(one)
    else join(groups, { ...one, place: found.place }, found.segment)
  }
  const lonely = groups.filter(({ asked }) => asked.length === 1).flatMap(group => group.asked)
  return { alone: [...alone, ...lonely], groups: groups.filter(group => group.asked.length > 1) }
}

function join(groups: CoalescedRead[], one: CoalescedRead['asked'][number], segment: Segment): void {
  const { offset, length } = one.place
  const last = groups.at(-1)
  const isNear =
    last?.segment === segment &&
    offset - (last.offset + last.length) <= sizes.nearBytes &&
    offset + length - last.offset <= sizes.togetherMaxBytes
  if (!isNear) {
    groups.push({ segment, asked: [one], offset, length })
    return
  }
  last.asked.push(one)
  last.length = Math.max(last.length, offset + length - last.offset)
}
