import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import mqtt from 'mqtt'
import { onTestFinished } from 'vitest'

/**
 * The broker saves its sessions in `directory` when it stops, and queues without limit, as the examples advise.
 * To try another version, set WALRUS_MOSQUITTO to the path of its program.
 */
export async function startBroker(directory: string, port: number) {
  const settings = [`listener ${port} 127.0.0.1`, 'allow_anonymous true', 'user root', 'log_dest none']
  const storage = ['persistence true', `persistence_location ${directory}/`, 'max_queued_messages 0']
  const configuration = join(directory, 'mosquitto.conf')
  writeFileSync(
    configuration,
    `${[...settings, ...storage, 'max_packet_size 10000', 'set_tcp_nodelay true'].join('\n')}\n`,
  )
  const broker = spawn(process.env['WALRUS_MOSQUITTO'] ?? 'mosquitto', ['-c', configuration], { stdio: 'inherit' })
  onTestFinished(() => void broker.kill('SIGKILL'))
  await once(broker, 'spawn')
  return {
    async stop(signal: NodeJS.Signals = 'SIGTERM') {
      broker.kill(signal)
      await once(broker, 'close')
    },
  }
}

export function connect(url: string, options?: mqtt.IClientOptions): mqtt.MqttClient {
  const client = mqtt.connect(url, { protocolVersion: 5, reconnectPeriod: 50, ...options }).on('error', () => {})
  onTestFinished(() => client.endAsync(true))
  return client
}
