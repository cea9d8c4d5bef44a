import { setTimeout as sleep } from 'node:timers/promises'

/**
 * Calls `arrive` at the times of a Poisson process, which the seed determines, whether or not earlier calls have ended.
 * Resolves after the last call.
 */
export async function atRandomTimes({ perSecond, durationMs, seed = 1 }, arrive) {
  const start = performance.now()
  let state = seed
  for (let dueAt = 0; dueAt < durationMs; ) {
    await sleep(Math.max(1, start + dueAt - performance.now()))
    const now = Math.min(performance.now() - start, durationMs)
    while (dueAt <= now) {
      arrive()
      state = (state * 48_271) % 2_147_483_647
      dueAt -= (Math.log(state / 2_147_483_647) * 1000) / perSecond
    }
  }
}
