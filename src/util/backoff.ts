/** Exponential backoff: `minMs` for attempt 0, doubling with each further attempt, capped at `maxMs`. */
export function backoffDelay(attempt: number, minMs: number, maxMs: number): number {
  // The exponent is bounded because 0 * Infinity is NaN.
  return Math.min(maxMs, minMs * 2 ** Math.min(attempt, 64))
}
