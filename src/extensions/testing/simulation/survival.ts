import { Random } from './random.js'

/**
 * Decides which unsynced changes survive a power loss. Independent random choices would rarely produce the orderly
 * outcomes that are common on real disks, so the seed first selects a pattern. Seed 0 keeps nothing and seed 1
 * everything.
 */
export class Survival {
  /** Whether the change with this sequence number survives, ignoring its dependencies. May draw random numbers. */
  readonly keeps: (sequence: number) => boolean

  /** `unsynced` lists the sequence numbers of the unsynced changes in ascending order. */
  constructor(seed: number, unsynced: readonly number[]) {
    this.keeps = pickPattern(seed, unsynced)
  }

  /** Given the ordered changes to one sector or file size, returns how many of them reached the disk. */
  versions(sequences: readonly number[]): number {
    let seen = sequences.length
    // Writeback copies a sector at one point in time, so a prefix of its changes survives.
    while (seen > 0 && !this.keeps(sequences[seen - 1] as number)) seen--
    return seen
  }
}

const PROBABILITIES = [0.5, 0.5, 0.1, 0.9, 0.97]

function pickPattern(seed: number, unsynced: readonly number[]): Survival['keeps'] {
  if (seed === 0) return () => false
  if (seed === 1) return () => true
  const random = new Random(seed)
  const chosen = unsynced[random.below(unsynced.length)] ?? 0
  switch (random.below(6)) {
    case 0: // The changes before one, and part of that one.
      return sequence => (sequence === chosen ? random.chance(0.5) : sequence < chosen)
    case 1: // All but one.
      return sequence => sequence !== chosen || random.chance(0.5)
    case 2: // Only one.
      return sequence => sequence === chosen && random.chance(0.8)
    default: {
      const probability = PROBABILITIES[random.below(PROBABILITIES.length)]!
      return () => random.chance(probability)
    }
  }
}
