import { sizes } from '../../core/tuning.js'
import type { Segment } from '../../segments/model/segment.js'
import type { EntryLocation } from './entry-location.js'

/** An entry that is asked for, and which of those that were it is. */
export interface Asked {
  readonly index: number
  readonly at: number
}

/** Entries of a segment that lie so near each other that one read for all of them takes less than one for each. */
export interface CoalescedRead {
  readonly segment: Segment
  readonly asked: (Asked & { place: EntryLocation })[]
  readonly offset: number
  length: number
}

/** Finds neighbours among what is asked for. `placeOf` is undefined for what is to be read alone. */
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
