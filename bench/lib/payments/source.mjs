// The payments that both programs store.
import { setTimeout as sleep } from 'node:timers/promises'

// The product must fit in 31 bits. Otherwise V8 turns to floating point midway, and compiles the pipeline again.
const centsOf = i => 100 + (((i % 9900) * 7919) % 9900)

export function* payments(count) {
  for (let i = 0; i < count; i++) yield centsOf(i)
}

async function* livePayments(count, everyMs) {
  for (const cents of payments(count)) yield await sleep(everyMs, cents)
}

function* paymentsWithIds(count) {
  for (let i = 0; i < count; i++) yield { id: `pay-${i + 1}`, cents: centsOf(i) }
}

export function sourceOf({ count, everyMs, hasIds }) {
  if (hasIds) return paymentsWithIds(count)
  return everyMs ? livePayments(count, everyMs) : payments(count)
}
