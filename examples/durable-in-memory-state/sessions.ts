// Sessions that are read from memory and survive a crash. Run it again: the visits add up until the session expires.
import { json, openStateStore, openWal } from 'walrus-wal'

type Session = { visits: number; expiresAt: number }
const LIFETIME_MS = 30 * 60_000

const changelog = await openWal('data/sessions', { encoding: json() })
const sessions = await openStateStore<Record<string, Session>>(changelog)

/** Resolves with the number of visits, once this one is durable. */
function visit(id: string): Promise<number> {
  return sessions.update(tx => {
    const session = tx.get(id)
    const visits = session !== undefined && session.expiresAt > Date.now() ? session.visits + 1 : 1
    tx.set(id, { visits, expiresAt: Date.now() + LIFETIME_MS })
    return visits
  })
}

/** A service calls this from a timer, because the store evicts nothing by itself. */
function deleteExpired(): Promise<void> {
  return sessions.update(tx => {
    for (const [id, { expiresAt }] of tx.entries()) {
      if (expiresAt <= Date.now()) tx.delete(id)
    }
  })
}

// Usage
await deleteExpired()
await Promise.all([visit('ada'), visit('ada'), visit('grace')])
console.log(`ada has ${sessions.get('ada')?.visits} visits`) // ada has 2 visits

await sessions.close()
await changelog.close()
