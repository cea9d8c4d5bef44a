// Feeds inbox.ts from a Redis consumer group. Create the group with
// `XGROUP CREATE payments inbox 0 MKSTREAM`, and send a message with `XADD payments * json '{"cents":5}'`.
//
// A message that the inbox can never store goes to the Redis stream `payments:invalid`. Any other error stops the loop,
// so run it under a supervisor that restarts it.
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
        try {
          // Automatic ids contain the time, so a re-created stream does not reuse them.
          await receive(`${stream}/${id}`, JSON.parse(fields[1]!))
        } catch (error) {
          if (!isInvalid(error)) throw error
          await keepInvalid(redis, stream, id)
          console.error(`${id} is invalid, and was copied to ${stream}:invalid:`, error.message)
        }
        await redis.xack(stream, 'inbox', id)
      }),
    )
  }
}

/** Such a message would stop the loop again after every restart. */
function isInvalid(error: unknown): error is Error {
  return error instanceof SyntaxError || ['WAL_INVALID_ENTRY', 'WAL_ENTRY_TOO_LARGE'].includes(Object(error).code)
}

/** Reads the message again as bytes, because it need not be text. A crash before the XACK copies it twice. */
async function keepInvalid(redis: Redis, stream: string, id: string): Promise<void> {
  const [message] = await redis.xrangeBuffer(stream, id, id)
  if (message === undefined) throw new Error(`${id} is invalid, and was deleted before it could be copied`)
  await redis.call('XADD', [`${stream}:invalid`, '*', 'id', id, ...message[1]])
}
