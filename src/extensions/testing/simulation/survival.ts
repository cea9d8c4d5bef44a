import { Random } from './random.js'

/** Whether the change with this sequence number survives a power loss, ignoring its dependencies. May draw random numbers. */
export type Survival = (sequence: number) => boolean

/** Given the ordered changes to one sector or file size, returns how many of them reached the disk. */
export function survivingCount(keeps: Survival, sequences: readonly number[]): number {
  // Writeback copies a sector at one point in time, so a prefix of its changes survives.
  return sequences.findLastIndex(keeps) + 1
}

const PROBABILITIES = [0.5, 0.5, 0.1, 0.9, 0.97]

/**
 * Independent random choices would rarely produce the orderly outcomes that are common on real disks, so the seed first
 * selects a pattern. Seed 0 keeps nothing and seed 1 everything. `unsynced` has the changes' sequence numbers in ascending order.
 */
export function pickSurvival(seed: number, unsynced: readonly number[]): Survival {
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
