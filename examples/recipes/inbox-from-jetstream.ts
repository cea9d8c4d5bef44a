// Feeds inbox.ts from a JetStream durable consumer, and stops at the first error. Create the consumer with explicit
// acknowledgements and without a limit on deliveries.
import type { Consumer } from '@nats-io/jetstream'

declare function receive(id: string, message: unknown): Promise<unknown>

export async function consume(consumer: Consumer): Promise<void> {
  for await (const message of await consumer.consume()) {
    // Sequences start over in a re-created JetStream stream. The time at which it stored the message does not.
    await receive(`${message.info.stream}/${message.seq}/${message.timestampNanos}`, message.json())
    message.ack()
  }
}
