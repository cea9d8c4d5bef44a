// Publishes each line of standard input to an MQTT topic, through a broker outage and restarts.
// Usage: some-sensor | node mqtt.js mqtt://localhost readings outbox-directory
import { createInterface } from 'node:readline'
import mqtt from 'mqtt'
import { openMqttOutbox } from './mqtt-outbox.js'

const [broker, topic, directory] = process.argv.slice(2)
if (directory === undefined) throw new Error('Usage: mqtt.js BROKER TOPIC DIRECTORY')

const client = mqtt.connect(broker!, { protocolVersion: 5, reconnectOnConnackError: true })
client.on('error', error => console.error('MQTT:', error.message))
const outbox = await openMqttOutbox(client, directory)

async function record(): Promise<void> {
  for await (const line of createInterface({ input: process.stdin })) {
    await outbox.publish(topic!, line)
    console.log(`stored ${outbox.wal.lastIndex}`)
  }
  // If the input ends, deliver the rest and stop.
  await outbox.uplink.waitForCaughtUp()
  await outbox.close()
  await client.endAsync()
}

await Promise.all([record(), outbox.running])
