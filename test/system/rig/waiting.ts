import { setTimeout as sleep } from 'node:timers/promises'

/** Only turns a hang into a failure. */
const TIMEOUT_MS = 120_000

interface Limits {
  timeoutMs?: number | undefined
  intervalMs?: number
}

/** Prints a line with the seconds since the start of this process. */
export function say(text: string): void {
  console.log(`${(performance.now() / 1000).toFixed(1).padStart(6)} ${text}`)
}

export async function until<T>(what: string, check: () => T | Promise<T>, limits: Limits = {}) {
  const { timeoutMs = TIMEOUT_MS, intervalMs = 100 } = limits
  for (const deadline = performance.now() + timeoutMs; performance.now() < deadline; await sleep(intervalMs)) {
    const result = await check()
    if (result) return result as NonNullable<Exclude<T, false>>
  }
  throw new Error(`Waited ${timeoutMs / 1000} s for ${what}`)
}
