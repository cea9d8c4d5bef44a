// The consumer of timeouts.ts with shareWal() or serveJetStreamWal(). It moves to the next owner with the log.
// Nothing is released while the log has no owner, so the command that confirms must check the deadline itself.
import { setTimeout as sleep } from 'node:timers/promises'
import { aggregates, json } from 'walrus-wal'
import { shareWal } from 'walrus-wal/shared'

const HOLD_MS = 10 * 60_000

type Event = { type: 'Reserved'; expiresAt: number } | { type: 'Confirmed' | 'Released' }

const service = await shareWal('shared-reservations', {
  encoding: json<Event>(),
  serve(owned) {
    const seats = aggregates(owned, { initial: (): Event => ({ type: 'Released' }), evolve: (_, event) => event })
    return {
      async release(seat: string, deadline: number) {
        await seats.update(seat, last => {
          const isDue = last.type === 'Reserved' && last.expiresAt <= deadline
          return isDue ? [{ type: 'Released' }] : []
        })
      },
    }
  },
  // This function uses `service`. Its declared return type keeps TypeScript from inferring a cycle (TS7022).
  async onOwner(owned, signal): Promise<void> {
    const timeouts = owned.consumer('timeouts', { keyPrefix: 'seat-', stallTimeoutMs: HOLD_MS + 60_000 })
    await timeouts.run(
      async (entries, { signal }) => {
        for (const { key, data } of entries) {
          if (data.type !== 'Reserved') continue
          const remainingMs = data.expiresAt - Date.now()
          if (remainingMs > 0) await sleep(remainingMs, undefined, { signal })
          await service.call('release', key!, data.expiresAt)
        }
      },
      { onError: 'retry', chunkMaxEntries: 1, signal },
    )
  },
})

// Usage
const index = await service.append({ type: 'Reserved', expiresAt: Date.now() + 50 }, { key: 'seat-12A' })
await service.waitForProcessed('timeouts', index)
console.log(await service.version('seat-12A')) // 2 (first run)
await service.close()
