// A durable outbox in front of an MQTT.js client. Copy this file into your project.
//
// It is not an MQTT.js `Store`. A store is keyed by the 16-bit packet id, and the client keeps whatever is published
// during a resend, or beyond 65,535 messages, in memory only.
//
// A broker can still drop what it has acknowledged. Mosquitto queues 1,000 messages for each subscriber and silently drops
// the rest, which the backlog of an outage easily exceeds. Raise `max_queued_messages` above the largest backlog, and give
// subscribers persistent sessions.
import { join } from 'node:path'
import type { MqttClient } from 'mqtt'
import { type Entry, type HandlerContext, openWal } from 'walrus-wal'

/** MQTT.js ignores the broker's Receive Maximum, so the chunk size is the only flow control. Mosquitto allows 20. */
const WINDOW = 20
/** The MQTT 5 reason codes that repeating cannot cure: topic name invalid, and payload format invalid. */
const REFUSED = [144, 153]

/**
 * Opens the outbox and starts publishing with QoS 1, at least once. Connect `client` with `protocolVersion: 5`, because
 * MQTT 3.1.1 acknowledges messages that the broker refuses. Messages that can never be published go to the log
 * `rejected`. Handle `running`, which rejects if the outbox stops.
 */
export async function openMqttOutbox(client: MqttClient, directory: string, maxBytes = 256 * 2 ** 20) {
  if (client.options.protocolVersion !== 5) throw new Error('The MQTT outbox needs a client with protocolVersion: 5.')

  const deadLetter = await openWal(join(directory, 'rejected'))
  const retention = { maxBytes, deleteConsumed: true, holdForConsumers: ['mqtt'] }
  const wal = await openWal(join(directory, 'outbox'), { retention })
  const uplink = wal.consumer('mqtt')

  // There is no timeout. The client resends these messages after a reconnect, so a retry would only queue them twice.
  function send(entries: readonly Entry<Buffer>[], { signal }: HandlerContext): Promise<unknown> {
    const acks = entries.map(({ data, headers }) => client.publishAsync(headers!['topic']!, data, { qos: 1 }))
    return new Promise((resolve, reject) => {
      signal.addEventListener('abort', reject)
      Promise.all(acks)
        .then(resolve, reject)
        .finally(() => signal.removeEventListener('abort', reject))
    })
  }

  function onError(error: unknown): 'dead-letter' | 'retry' {
    const { code, message } = error as Error & { code: number }
    // The client itself refuses a message above the broker's Maximum Packet Size.
    const isRefused = REFUSED.includes(code) || message.startsWith('Publish refused: packet size')
    return isRefused ? 'dead-letter' : 'retry'
  }

  return {
    wal,
    uplink,
    running: uplink.run(send, { chunkMaxEntries: WINDOW, onError, deadLetter }),

    /** Resolves once the message is on disk. Rejects with `WAL_NO_SPACE` while the outbox is full. */
    async publish(topic: string, payload: string | Uint8Array): Promise<void> {
      // A broker disconnects a client that publishes to such a topic, so the message would block the outbox for ever.
      const isValid = /^[^+#\p{Cc}\p{Cs}\p{Noncharacter_Code_Point}]+$/u.test(topic)
      if (!isValid) throw new Error(`Cannot publish to the topic ${JSON.stringify(topic)}.`)
      await wal.append(payload, { headers: { topic } })
    },

    /** Call this before you end the client. The next start sends what is left. */
    async close(): Promise<void> {
      await wal.close()
      await deadLetter.close()
    },
  }
}
