import { Random } from './random.js'

/**
 * Decides which unsynced changes survive a power loss. Independent random choices would rarely produce the orderly
 * outcomes that are common on real disks, so the seed first selects a pattern. Seed 0 keeps nothing and seed 1
 * everything.
 */
export class Survival {
  readonly random: Random
  readonly #pattern: Pattern

  /** `unsynced` lists the sequence numbers of the unsynced changes in ascending order. */
  constructor(seed: number, unsynced: readonly number[]) {
    this.random = new Random(seed)
    this.#pattern = pickPattern(seed, this.random, unsynced)
  }

  /** Whether a directory change survives, ignoring its dependencies. */
  name(sequence: number): boolean {
    return this.#survives(sequence)
  }

  /** Given the ordered changes to one sector or file size, returns how many of them reached the disk. */
  versions(sequences: readonly number[]): number {
    let seen = sequences.length
    // Writeback copies a sector at one point in time, so a prefix of its changes survives.
    while (seen > 0 && !this.#survives(sequences[seen - 1] as number)) seen--
    return seen
  }

  #survives(sequence: number): boolean {
    const pattern = this.#pattern
    switch (pattern.kind) {
      case 'none':
        return false
      case 'all':
        return true
      case 'independent':
        return this.random.chance(pattern.probability)
      case 'prefix':
        return sequence === pattern.end ? this.random.chance(0.5) : sequence < pattern.end
      case 'all-but-one':
        return sequence !== pattern.lost || this.random.chance(0.5)
      case 'only-one':
        return sequence === pattern.kept && this.random.chance(0.8)
    }
  }
}

type Pattern =
  | { kind: 'none' }
  | { kind: 'all' }
  /** Each sector and directory entry survives independently. */
  | { kind: 'independent'; probability: number }
  /** Changes survive in order, up to one that is torn. */
  | { kind: 'prefix'; end: number }
  /** One change is torn or lost, and all others survive. */
  | { kind: 'all-but-one'; lost: number }
  /** Only one change survives, which is the most extreme reordering. */
  | { kind: 'only-one'; kept: number }

const PROBABILITIES = [0.5, 0.5, 0.1, 0.9, 0.97]

function pickPattern(seed: number, random: Random, unsynced: readonly number[]): Pattern {
  if (seed === 0) return { kind: 'none' }
  if (seed === 1) return { kind: 'all' }
  const sequence = unsynced[random.below(unsynced.length)] ?? 0
  switch (random.below(6)) {
    case 0:
      return { kind: 'prefix', end: sequence }
    case 1:
      return { kind: 'all-but-one', lost: sequence }
    case 2:
      return { kind: 'only-one', kept: sequence }
    default:
      return { kind: 'independent', probability: PROBABILITIES[random.below(PROBABILITIES.length)] as number }
  }
}
