// Publishes each line of standard input to an MQTT topic, through a broker outage and restarts.
// Usage: some-sensor | node mqtt.js mqtt://localhost readings outbox-directory
import { pipeline } from 'node:stream/promises'
import mqtt from 'mqtt'
import { lines } from 'walrus-wal'
import { openMqttOutbox } from './mqtt-outbox.js'

const [broker, topic, directory] = process.argv.slice(2)
if (directory === undefined) throw new Error('Usage: mqtt.js BROKER TOPIC DIRECTORY')

const client = mqtt.connect(broker!, { protocolVersion: 5, reconnectOnConnackError: true })
client.on('error', error => console.error('MQTT:', error.message))
const outbox = await openMqttOutbox(client, directory)

async function record(): Promise<void> {
  await pipeline(process.stdin, lines({ as: 'bytes' }), async messages => {
    for await (const message of messages) {
      await outbox.publish(topic!, message)
      console.log(`stored ${outbox.wal.lastIndex}`)
    }
  })
  // If the input ends, deliver the rest and stop.
  await outbox.uplink.waitForCaughtUp()
  await outbox.close()
  await client.endAsync()
}

await Promise.all([record(), outbox.running])
