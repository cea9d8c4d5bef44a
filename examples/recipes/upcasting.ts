// Replaces `euros` with `cents` in two releases, while old and new processes read each other's events.
// Deploy the second release only when every program that reads the log runs the first, including followers. From then
// on, you can roll back to the first release but no further.
import { aggregates, json, openWal } from 'walrus-wal'

type Deposited = { type: 'Deposited'; cents: number }

/** Receives every stored event, old or new. Stays in the code for as long as the log has old events. */
function upcast(stored: unknown): Deposited {
  const { type, cents, euros } = stored as { type: 'Deposited'; cents?: number; euros?: number }
  if (cents !== undefined) return { type, cents }
  if (euros !== undefined) return { type, cents: Math.round(euros * 100) }
  // The read then fails, instead of computing a wrong state.
  throw new Error('This release does not know the shape of the event')
}

/** The first release still writes the field that the old processes read. With a schema, list that field there too. */
function depositedInFirstRelease(cents: number): Deposited & { euros: number } {
  return { type: 'Deposited', cents, euros: cents / 100 }
}

function depositedInSecondRelease(cents: number): Deposited {
  return { type: 'Deposited', cents }
}

// Usage
const before = await openWal('upcast-deposits', { encoding: json() })
await before.append({ type: 'Deposited', euros: 12.5 }, { key: 'account-1' })
await before.close()

const wal = await openWal('upcast-deposits', { encoding: json({ upcast }) })
const balances = aggregates(wal, { initial: (): number => 0, evolve: (balance, { cents }) => balance + cents })
await balances.update('account-1', () => [depositedInFirstRelease(100)])
await balances.update('account-1', () => [depositedInSecondRelease(50)])
console.log((await balances.load('account-1')).state) // 1400 (first run)
await wal.close()
