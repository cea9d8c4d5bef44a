import { randomFrom } from '../random.js'

/** Identifies an entry. Stored at the start of its payload. */
export interface Label {
  seed: number
  /** The round in which it was written. */
  round: number
  index: number
  /** A single entry counts as a batch of one. */
  batchFirst: number
  batchCount: number
}

const FILLER = Buffer.from(Array.from({ length: 1 << 16 }, (_, i) => 33 + ((i * 7919) % 94)))

/** Builds a payload from the label and filler derived from it. Some are JSON, and a few exceed the segment size. */
export function buildPayload(label: Label): Buffer {
  const { seed, round, index, batchFirst, batchCount } = label
  const random = randomFrom(seed, round, index)
  const length = random() < 0.01 ? Math.floor(random() * 30_000) : Math.floor(random() * random() * 900)
  const start = Math.floor(random() * (FILLER.length - length))
  const text = `${seed} ${round} ${index} ${batchFirst} ${batchCount} ${FILLER.toString('latin1', start, start + length)}`
  return Buffer.from(random() < 0.4 ? JSON.stringify(text) : text)
}

/** Returns the label of a payload, or undefined if the payload does not match it. */
export function parseLabel(payload: Buffer): Label | undefined {
  const words = payload.toString('latin1', 0, 100).replace('"', '').split(' ', 5).map(Number)
  const [seed = NaN, round = NaN, index = NaN, batchFirst = NaN, batchCount = NaN] = words
  const label = { seed, round, index, batchFirst, batchCount }
  return buildPayload(label).equals(payload) ? label : undefined
}
