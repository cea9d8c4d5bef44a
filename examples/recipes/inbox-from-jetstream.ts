// Feeds inbox.ts from a JetStream durable consumer. Create the consumer with explicit acknowledgements and without a limit
// on deliveries.
//
// A message that the inbox can never store goes to `invalid`, a second log with the default encoding. Any other error stops
// the loop, so run it under a supervisor that restarts it.
import type { Consumer } from '@nats-io/jetstream'
import type { Wal } from 'walrus-wal'

declare function receive(id: string, message: unknown): Promise<unknown>

export async function consume(consumer: Consumer, invalid: Wal<Buffer>): Promise<void> {
  for await (const message of await consumer.consume()) {
    // Sequences start over in a re-created JetStream stream. The time at which it stored the message does not.
    const id = `${message.info.stream}/${message.seq}/${message.timestampNanos}`
    try {
      await receive(id, message.json())
    } catch (error) {
      if (!isInvalid(error)) throw error
      await invalid.append(Buffer.from(message.data), { key: id })
      console.error(`${id} is invalid, and was copied to ${invalid.directory}:`, error.message)
    }
    message.ack()
  }
}

/** Such a message would stop the loop again after every restart. */
function isInvalid(error: unknown): error is Error {
  return error instanceof SyntaxError || ['WAL_INVALID_ENTRY', 'WAL_ENTRY_TOO_LARGE'].includes(Object(error).code)
}
