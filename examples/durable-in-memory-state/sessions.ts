// Sessions that are read from memory and survive a crash. Run it again: the visits add up until the session expires.
import { json, openWal } from 'walrus-wal'
import { openStateStore } from 'walrus-wal/state-store'

type Session = { visits: number; expiresAt: number }
/** The keys under `expiry/` list the ids in the order in which they expire. */
type State = { [key: `session/${string}`]: Session; [key: `expiry/${string}`]: string }
const LIFETIME_MS = 30 * 60_000
const expiryKey = (time: number, id: string) => `expiry/${String(time).padStart(16, '0')}/${id}` as const

const changelog = await openWal('data/sessions', { encoding: json() })
const sessions = await openStateStore<State>(changelog)

/** Resolves with the number of visits, once this one is durable. */
function visit(id: string): Promise<number> {
  return sessions.update(tx => {
    const old = tx.get(`session/${id}`)
    if (old !== undefined) tx.delete(expiryKey(old.expiresAt, id))
    const visits = old !== undefined && old.expiresAt > Date.now() ? old.visits + 1 : 1
    const expiresAt = Date.now() + LIFETIME_MS
    tx.set(`session/${id}`, { visits, expiresAt })
    tx.set(expiryKey(expiresAt, id), id)
    return visits
  })
}

/** A service calls this from a timer, because the store evicts nothing by itself. Visits run between its portions. */
async function deleteExpired(): Promise<void> {
  const expired = { prefix: 'expiry/', lt: expiryKey(Date.now(), ''), limit: 1000 } as const
  while (sessions.keys(expired).length > 0) {
    await sessions.update(tx => {
      for (const [key, id] of tx.entries(expired)) {
        tx.delete(key)
        tx.delete(`session/${id}`)
      }
    })
  }
}

// Usage
await deleteExpired()
await Promise.all([visit('ada'), visit('ada'), visit('grace')])
console.log(`ada has ${sessions.get('session/ada')?.visits} visits`) // ada has 2 visits

await sessions.close()
await changelog.close()
