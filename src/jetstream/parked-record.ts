import type { ControlRecord } from './control.js'

/** The JSON value of PARKED_KEY. It is superseded by any complete write after `lastSeq`. */
export interface ParkedRecord {
  lastSeq: number
  /** The revision of the last published control record, which purge() keeps. */
  baseRevision: number
  /**
   * Stream metadata must fit in 128 KiB and in one message, but the lists of a control record grow with the log. So
   * each run of items that the base record also has is replaced by its Slice.
   */
  control: object
}

type List = readonly object[]
type Slice = [start: number, end: number]

export function toParkedRecord(control: ControlRecord, base: ControlRecord, lastSeq: number): ParkedRecord {
  return { lastSeq, baseRevision: base.revision, control: mapLists(control, base, replaceWithSlices) }
}

export function fromParkedRecord({ control, baseRevision }: ParkedRecord, base: ControlRecord): ControlRecord {
  if (base.revision !== baseRevision) throw new Error('The stream leader returned an outdated control record')
  return mapLists(control as ControlRecord, base, expandSlices) as ControlRecord
}

function mapLists(record: ControlRecord, base: ControlRecord, map: (list: List, base: List) => List): object {
  return {
    ...record,
    epochs: map(record.epochs, base.epochs),
    truncations: map(record.truncations, base.truncations),
    producers: record.producers && {
      base: map(record.producers.base, base.producers?.base ?? []),
      edits: map(record.producers.edits, base.producers?.edits ?? []),
    },
  }
}

function replaceWithSlices(list: List, base: List): List {
  const slots = new Map(base.map((item, slot) => [JSON.stringify(item), slot]))
  const result: object[] = []
  for (const item of list) {
    const slot = slots.get(JSON.stringify(item))
    const previous = result.at(-1)
    if (slot === undefined) result.push(item)
    else if (Array.isArray(previous) && previous[1] === slot) previous[1]++
    else result.push([slot, slot + 1] satisfies Slice)
  }
  return result
}

function expandSlices(list: List, base: List): List {
  return list.flatMap(item => (Array.isArray(item) ? base.slice(item[0], item[1]) : [item]))
}
