// Feeds inbox.ts from a Redis consumer group, and stops at the first error. Create the group with
// `XGROUP CREATE payments inbox 0 MKSTREAM`, and send a message with `XADD payments * json '{"cents":5}'`.
//
// Redis does not resend a pending entry by itself, so the loop claims those that have been idle for `idleMs`. Claiming one
// too early only causes a duplicate, which the inbox drops.
//
// MAXLEN and XTRIM delete entries whether or not the group has read them. Trim only below the oldest entry that is pending
// or unread.
import type { Redis } from 'ioredis'

declare function receive(id: string, message: unknown): Promise<unknown>
type Entries = [id: string, fields: string[]][]

export async function consume(redis: Redis, stream: string, consumer: string, idleMs = 30_000): Promise<never> {
  let cursor = '0-0'
  while (true) {
    const reply = await redis.xautoclaim(stream, 'inbox', consumer, idleMs, cursor)
    const [next, claimed, deleted] = reply as [string, Entries, string[]]
    cursor = next
    // Redis 7 and later remove these from the pending list, so no later call reports them.
    if (deleted.length > 0) console.error('deleted before they were acknowledged, and possibly lost:', ...deleted)

    const read = await redis.xreadgroup('GROUP', 'inbox', consumer, 'COUNT', 100, 'BLOCK', 1000, 'STREAMS', stream, '>')
    // The reply has one element for each Redis stream, or is null if nothing has arrived.
    const replies = (read ?? []) as [stream: string, entries: Entries][]
    const entries = [...claimed, ...replies.flatMap(([, arrived]) => arrived)]

    await Promise.all(
      entries.map(async ([id, fields]) => {
        // Automatic ids contain the time, so a re-created stream does not reuse them.
        await receive(`${stream}/${id}`, JSON.parse(fields[1]!))
        await redis.xack(stream, 'inbox', id)
      }),
    )
  }
}
