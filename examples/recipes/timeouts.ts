// Releases a reservation after ten minutes, even if the process restarts in between.
// The consumer waits for the deadlines in log order, so use one consumer for each duration. Stop it with close() or a
// signal, because stop() would wait for the deadline. A backlog shrinks by one reservation per commit.
import { setTimeout as sleep } from 'node:timers/promises'
import { aggregates, json, openWal } from 'walrus-wal'

const HOLD_MS = 10 * 60_000

type Event =
  | { type: 'Reserved'; by: string; expiresAt: number }
  | { type: 'Confirmed'; by: string }
  | { type: 'Released' }

const wal = await openWal('reservations', { encoding: json<Event>() })
// The state of a seat is its last event.
const seats = aggregates(wal, { initial: (): Event => ({ type: 'Released' }), evolve: (_, event) => event })

async function reserve(seat: string, by: string): Promise<void> {
  await seats.update(seat, last => {
    if (last.type === 'Released') return [{ type: 'Reserved', by, expiresAt: Date.now() + HOLD_MS }]
    if (last.by === by) return [] // The client has repeated the request.
    throw new Error('The seat is taken')
  })
}

async function confirm(seat: string, by: string): Promise<void> {
  await seats.update(seat, last => {
    if (last.type === 'Confirmed' && last.by === by) return []
    // The consumer can be late, so the deadline is checked here too.
    if (last.type === 'Reserved' && last.by === by && Date.now() < last.expiresAt) return [{ type: 'Confirmed', by }]
    throw new Error('The reservation has expired')
  })
}

async function release(seat: string, deadline: number): Promise<void> {
  await seats.update(seat, last => {
    // The seat may have been confirmed since, or released and reserved again.
    const isDue = last.type === 'Reserved' && last.expiresAt <= deadline
    return isDue ? [{ type: 'Released' }] : []
  })
}

// Without stallTimeoutMs, health() would take the wait for a stall.
const timeouts = wal.consumer('timeouts', { keyPrefix: 'seat-', stallTimeoutMs: HOLD_MS + 60_000 })
const running = timeouts.run(
  async (entries, { signal }) => {
    for (const { key, data } of entries) {
      if (data.type !== 'Reserved') continue
      const remainingMs = data.expiresAt - Date.now()
      if (remainingMs > 0) await sleep(remainingMs, undefined, { signal })
      await release(key!, data.expiresAt)
    }
  },
  { onError: 'retry', chunkMaxEntries: 1 },
)
running.catch(error => console.error('timeouts stopped:', error))

// Usage
await reserve('seat-12A', 'ada')
await confirm('seat-12A', 'ada')
console.log((await seats.load('seat-12A')).state.type) // Confirmed
await wal.close()
