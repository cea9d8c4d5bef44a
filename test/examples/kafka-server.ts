import { execFile, spawn } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { existsSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { Admin } from '@platformatic/kafka'
import { vi } from 'vitest'
import { fromRoot } from '../helpers/project.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { freePort, killProcess } from '../jetstream/server.js'

export interface KafkaServer {
  address: string
  stop(): Promise<void>
}

/** Starts a temporary single-node cluster in KRaft mode, on loopback. */
export async function startKafka(): Promise<KafkaServer> {
  const jars = fromRoot('build/tools/kafka')
  if (!existsSync(jars)) throw new Error('Kafka is not installed. Run scripts/install-test-tools.sh.')
  const directory = tempDirectory('kafka')
  const [address, controller] = [`127.0.0.1:${await freePort()}`, `127.0.0.1:${await freePort()}`]
  const settings = join(directory, 'server.properties')
  writeFileSync(
    settings,
    `process.roles=broker,controller
    node.id=1
    listeners=PLAINTEXT://${address},CONTROLLER://${controller}
    controller.listener.names=CONTROLLER
    controller.quorum.voters=1@${controller}
    log.dirs=${directory}/data
    log.cleaner.dedupe.buffer.size=2097152
    auto.create.topics.enable=false
    broker.session.timeout.ms=120000
    group.initial.rebalance.delay.ms=0
    offsets.topic.num.partitions=1
    offsets.topic.replication.factor=1
    transaction.state.log.num.partitions=1
    transaction.state.log.replication.factor=1
    transaction.state.log.min.isr=1`,
  )
  // The optimizing compiler and a parallel collector cost more CPU than they save in a short run.
  const java = ['-Xmx256m', '-XX:TieredStopAtLevel=1', '-XX:+UseSerialGC', '-cp', `${jars}/*`]
  const clusterId = randomBytes(16).toString('base64url')
  const format = ['kafka.tools.StorageTool', 'format', '--config', settings, `--cluster-id=${clusterId}`]
  await promisify(execFile)('java', [...java, ...format])

  const server = spawn('java', [...java, 'kafka.Kafka', settings], { stdio: ['ignore', 'ignore', 'pipe'] })
  let stderr = ''
  server.stderr.on('data', chunk => {
    stderr += chunk
  })
  async function stop() {
    await killProcess(server)
    rmSync(directory, { recursive: true })
  }
  // These jars include no logging backend, so there is no startup message to wait for.
  const admin = new Admin({ clientId: 'test', bootstrapBrokers: [address], retries: 0 })
  try {
    const isReady = () =>
      admin.metadata({ topics: [], forceUpdate: true }).then(
        ({ brokers }) => brokers.size > 0,
        () => false,
      )
    await vi.waitUntil(() => server.exitCode !== null || isReady(), { timeout: 100_000, interval: 250 })
    if (server.exitCode !== null) throw new Error(`Kafka exited during startup:\n${stderr}`)
  } catch (error) {
    await stop()
    throw error
  } finally {
    await admin.close()
  }
  return { address, stop }
}
