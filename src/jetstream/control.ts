import type { LogEpoch } from '../core/backend.js'
import { type Frame, FrameWriter, KIND_CONTROL } from './frame.js'

/** Messages up to `seq` hold nothing from `next` on: what is there was cut off. */
export interface Cut {
  readonly seq: number
  readonly next: number
}

/**
 * What a log is, as its newest control message tells: each tells all, so that one is enough. The engine can take nothing off the end of a
 * stream; what a log has lost there stays in it, and the cuts say what counts.
 */
export interface ControlState {
  /** Sequence of the message; 0 before there is one. */
  readonly seq: number
  readonly logId: string
  /** Name of the encoding. */
  readonly encoding: string
  readonly firstIndex: number
  /** The index behind the last one at that time. */
  readonly next: number
  /** Messages below this sequence do not belong to the log: it was reset. */
  readonly base: number
  /** Rising in both of their numbers. */
  readonly cuts: readonly Cut[]
  readonly epochs: readonly LogEpoch[]
  /** The writer has left in order. */
  readonly closed: boolean
  /** The writer, for messages. */
  readonly writer: string
  readonly lastTerm: number
  readonly maxBefore: number
}

/** More of them would not fit a message; a position in an older one can no longer be told from a lost one. */
const MOST_EPOCHS = 1000

export function encodeControl(state: ControlState): Buffer {
  const { seq: _, lastTerm, maxBefore, epochs, cuts, ...rest } = state
  const writer = new FrameWriter(1024)
  const listed = epochs.map(({ counter, id, startIndex }) => [counter, id, startIndex])
  writer.addText(JSON.stringify({ ...rest, cuts: cuts.map(cut => [cut.seq, cut.next]), epochs: listed }))
  const { counter, id } = epochs.at(-1)!
  const place = { kind: KIND_CONTROL, flags: 0, firstIndex: state.next, count: 0 }
  return writer.seal({ ...place, epochId: id, epochCounter: counter, maxBefore, lastTerm })
}

export function decodeControl(frame: Frame): ControlState {
  const { cuts, epochs, ...rest } = JSON.parse(frame.text)
  return {
    ...rest,
    seq: frame.seq,
    cuts: cuts.map(([seq, next]: [number, number]) => ({ seq, next })),
    epochs: epochs.map(([counter, id, startIndex]: [number, string, number]) => ({ counter, id, startIndex })),
    lastTerm: frame.lastTerm,
    maxBefore: frame.maxBefore,
  }
}

/** A new epoch behind those; one in which nothing was written is of no further use. */
export function withEpoch(epochs: readonly LogEpoch[], startIndex: number, id: string): readonly LogEpoch[] {
  const counter = (epochs.at(-1)?.counter ?? 0) + 1
  const written = epochs.filter(epoch => epoch.startIndex < startIndex)
  return [...written.slice(1 - MOST_EPOCHS), { counter, id, startIndex }]
}

/** The epochs that entries from `firstIndex` on, and the place in front of it, belong to. */
export function epochsFrom(epochs: readonly LogEpoch[], firstIndex: number): readonly LogEpoch[] {
  const first = epochs.findLastIndex(({ startIndex }) => startIndex < firstIndex)
  return first <= 0 ? epochs : epochs.slice(first)
}

/** The cuts with one more, made by the message `seq`; those that it makes pointless go. */
export function withCut(cuts: readonly Cut[], cut: Cut): readonly Cut[] {
  return [...cuts.filter(({ next }) => next < cut.next), cut]
}

/** Which of the entries of a frame belong to the log; undefined: none. */
export function livingPart(
  { base, cuts, firstIndex }: ControlState,
  frame: { seq: number; firstIndex: number; lastIndex: number },
): { from: number; to: number } | undefined {
  if (frame.seq < base) return undefined
  const cut = cuts.find(({ seq }) => seq > frame.seq)
  const from = Math.max(firstIndex, frame.firstIndex)
  const to = Math.min(frame.lastIndex, (cut?.next ?? Number.POSITIVE_INFINITY) - 1)
  return from <= to ? { from, to } : undefined
}

/** Between which sequences the message lies that holds an index, with what is known of the indexes there. */
export interface Bracket {
  low: number
  high: number
  /** An index that lies at `low` or before. */
  lowIndex: number
  /** An index that lies behind `high`. */
  highIndex: number
}

/** Where to look for an index; `tip`: the last message, behind which lies `next`. */
export function bracketOf(state: ControlState, index: number, tip: { seq: number; next: number }): Bracket {
  const { cuts, base, firstIndex } = state
  const before = cuts.findLast(cut => cut.next <= index)
  const after = cuts.find(cut => cut.next > index)
  return {
    low: Math.max(base, (before?.seq ?? 0) + 1),
    lowIndex: before?.next ?? firstIndex,
    high: after === undefined ? tip.seq : after.seq - 1,
    highIndex: after?.next ?? tip.next,
  }
}
