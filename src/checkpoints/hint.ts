/*
 * The hint that a run with independent keys stores with its checkpoint. See `Hint`.
 *
 * The hint only adds entries that are known to be done. Every function here may therefore drop it or make it end
 * earlier, which repeats entries. None may remove a head and keep the end, which would skip the entries of that key.
 */
import { type Hint, isPosition, type LogEpoch, type Position, positionAt, survivingIndex } from '../common/position.js'
import { either, isCount, listOf, shapeOf } from '../util/shape.js'

const hasHintShape = /* @__PURE__ */ shapeOf<Hint>({
  position: isPosition,
  heads: /* @__PURE__ */ listOf(isCount, 1),
  tails: /* @__PURE__ */ either(undefined, /* @__PURE__ */ listOf(isCount)),
  retrying: /* @__PURE__ */ listOf(isCount),
})

/** Returns a hint that was parsed from a store, or undefined if it is not one for a checkpoint at `index`. */
export function validHint(value: unknown, index: number): Hint | undefined {
  if (!hasHintShape(value)) return undefined

  const hint = value as Hint
  const areHeadsInRange = hint.heads.every(head => head > index && head <= hint.position.index)
  const areHeadsDistinct = new Set(hint.heads).size === hint.heads.length
  const isTailInRange = (tail: number, i: number) =>
    tail === 0 || (tail >= (hint.heads[i] ?? Infinity) && tail <= hint.position.index)
  const areTailsInRange = hint.tails?.every(isTailInRange) ?? true
  return areHeadsInRange && areHeadsDistinct && areTailsInRange && hint.heads.includes(index + 1) ? hint : undefined
}

/** Returns `position` with another hint, or without one. */
export function withHint({ index, epochCounter, epochId }: Position, hint: Hint | undefined): Position {
  return { index, epochCounter, epochId, ...(hint && { hint }) }
}

/**
 * Limits a hint to the entries up to `index` that the log still has as the hint's writer saw them. Returns `hint`
 * itself if that is all of them, and undefined if no head is left.
 */
export function hintUpTo(hint: Hint, index: number, epochs: readonly LogEpoch[]): Hint | undefined {
  const end = Math.min(index, sharedHistoryEnd(hint.position, epochs))
  if (hint.position.index <= end) return hint

  const heads = hint.heads.filter(head => head <= end)
  if (heads.length === 0) return undefined

  const tails = hint.tails?.filter((_, i) => hint.heads[i]! <= end).map(tail => (tail <= end ? tail : 0))
  const retrying = hint.retrying.filter(head => head <= end)
  return { position: positionAt(end, epochs), heads, ...(tails && { tails }), retrying }
}

/** If the log does not know the position's epoch, it cannot tell where the two histories diverged. */
function sharedHistoryEnd({ epochCounter, epochId }: Position, epochs: readonly LogEpoch[]): number {
  if (!epochs.some(({ counter, id }) => counter === epochCounter && id === epochId)) return 0
  return survivingIndex({ counter: epochCounter }, epochs)
}

/*
 * In a checkpoint file, the hint is an epoch id followed by unsigned LEB128 varints:
 *
 *   | epoch id, 8 bytes | epoch counter | step to each head, ascending | step to the index after the position | 0 | tails |
 *
 * A step is twice the distance from the previous index, plus 1 for a head that is retrying. The first step starts at the
 * checkpoint's index. The 0 and the tails are optional. A tail is twice its distance from its head plus 1, twice its
 * distance from the position plus 2, or 0 if unknown. The last entry of a busy key is near the position, however long its
 * backlog is, so the smaller of the two usually takes two bytes.
 */
const EPOCH_ID_BYTES = 8
const MAX_VARINT_BYTES = 8

/**
 * Leaves out what exceeds `maxBytes`: first the tails of the newest heads, then steps. The last head that fits is then
 * read as the index after the position, so the entries from that head on are delivered again.
 */
export function encodeHint({ position, heads, tails, retrying }: Hint, index: number, maxBytes: number): Buffer {
  const bytes = [...Buffer.from(position.epochId, 'hex')]
  putVarint(bytes, position.epochCounter)

  const failed = new Set(retrying)
  const lanes = heads.map((head, i) => ({ head, tail: tails?.[i] })).sort((a, b) => a.head - b.head)
  let previous = index
  for (const next of [...lanes.map(({ head }) => head), position.index + 1]) {
    if (bytes.length + MAX_VARINT_BYTES > maxBytes) break
    putVarint(bytes, 2 * (next - previous) + (failed.has(next) ? 1 : 0))
    previous = next
  }

  const distanceOf = ({ head, tail }: (typeof lanes)[number]) =>
    tail ? Math.min(2 * (tail - head) + 1, 2 * (position.index - tail) + 2) : 0
  const distances = tails === undefined ? [] : [0, ...lanes.map(distanceOf)]
  for (const distance of distances) if (bytes.length + MAX_VARINT_BYTES <= maxBytes) putVarint(bytes, distance)
  return Buffer.from(bytes.length > maxBytes ? [] : bytes)
}

/** Returns undefined if the bytes are not a hint for a checkpoint at `index`. */
export function decodeHint(bytes: Buffer, index: number): Hint | undefined {
  const [epochCounter, ...steps] = readVarints(bytes.subarray(EPOCH_ID_BYTES))
  const distances = steps.includes(0) ? steps.splice(steps.indexOf(0)).slice(1) : undefined
  const lastStep = steps.pop()
  if (lastStep === undefined) return undefined

  const heads: number[] = []
  const retrying: number[] = []
  let head = index
  for (const step of steps) {
    head += Math.floor(step / 2)
    heads.push(head)
    if (step % 2 === 1) retrying.push(head)
  }

  const epochId = bytes.toString('hex', 0, EPOCH_ID_BYTES)
  const position = { index: head + Math.floor(lastStep / 2) - 1, epochCounter, epochId }
  const tailAt = (head: number, distance: number) =>
    distance % 2 === 1 ? head + (distance - 1) / 2 : position.index - (distance - 2) / 2
  const tails = distances && heads.map((head, i) => (distances[i] ? tailAt(head, distances[i]) : 0))
  return validHint({ position, heads, ...(tails && { tails }), retrying }, index)
}

/** Indexes exceed 32 bits, so this divides instead of shifting. */
function putVarint(bytes: number[], value: number): void {
  let rest = value
  while (rest >= 128) {
    bytes.push(128 + (rest % 128))
    rest = Math.floor(rest / 128)
  }
  bytes.push(rest)
}

function readVarints(bytes: Buffer): number[] {
  const values: number[] = []
  let value = 0
  let scale = 1
  for (const byte of bytes) {
    value += (byte % 128) * scale
    scale *= 128
    if (byte >= 128) continue

    values.push(value)
    value = 0
    scale = 1
  }
  return values
}
