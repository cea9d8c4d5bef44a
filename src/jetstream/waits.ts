import { integerOf, oneOf } from '../core/validate.js'

/** What the openings of a writer and of a follower have in common: their defaults, and the rules of their options. */
export const DEFAULT_TIMEOUT_MS = 60_000
export const DEFAULT_REQUEST_TIMEOUT_MS = 5000
/** Of frames that were written or looked up last, from which tails are served. */
export const DEFAULT_READ_CACHE_BYTES = 8 << 20
const LONGEST_MS = 0x7fffffff

export const sharedRules = {
  durability: oneOf('quorum', 'disk'),
  timeoutMs: integerOf(1, LONGEST_MS),
  requestTimeoutMs: integerOf(1, LONGEST_MS),
}
