// The payments that both programs store.
import { setTimeout as sleep } from 'node:timers/promises'

const centsOf = i => 100 + ((i * 7919) % 9900)

export function* payments(count) {
  for (let i = 0; i < count; i++) yield centsOf(i)
}

async function* livePayments(count, everyMs) {
  for (const cents of payments(count)) yield await sleep(everyMs, cents)
}

export const sourceOf = ({ count, everyMs }) => (everyMs ? livePayments(count, everyMs) : payments(count))
