import { type ChildProcess, execFile, spawn } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { existsSync, mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { connect, createServer, type Socket } from 'node:net'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { Admin } from '@platformatic/kafka'
import { onTestFinished, vi } from 'vitest'
import { freePort, killProcess } from '../helpers/jetstream/server.js'
import { fromRoot } from '../helpers/project.js'
import { tempDirectory } from '../helpers/temp-directory.js'

export interface KafkaServer {
  /** The address of node 1, which is also the controller. */
  address: string
  /** Starts node 2, for the current test. */
  addBroker(): Promise<{ cutOffFollowers(): void; shutDown(): void }>
  stop(): Promise<void>
}

const freeAddress = async () => `127.0.0.1:${await freePort()}`
const randomId = () => randomBytes(16).toString('base64url')

/** Starts a temporary single-node cluster in KRaft mode, on loopback. */
export async function startKafka(): Promise<KafkaServer> {
  const jars = fromRoot('build/tools/kafka')
  if (!existsSync(jars)) throw new Error('Kafka is not installed. Run scripts/install-test-tools.sh --release.')
  // The optimizing compiler and a parallel collector cost more CPU than they save in a short run.
  const java = ['-Xmx256m', '-XX:TieredStopAtLevel=1', '-XX:+UseSerialGC', '-cp', `${jars}/*`]
  const directory = tempDirectory('kafka')
  const clusterId = randomId()
  const [address, controller] = [await freeAddress(), await freeAddress()]

  function configure(node: number, settings: string): string {
    const path = join(directory, `${node}.properties`)
    writeFileSync(
      path,
      `${settings}
      node.id=${node}
      log.dirs=${directory}/${node}
      listener.security.protocol.map=CLIENT:PLAINTEXT,REPLICA:PLAINTEXT,CONTROLLER:PLAINTEXT
      inter.broker.listener.name=REPLICA
      controller.listener.names=CONTROLLER
      controller.quorum.voters=1@${controller}
      log.cleaner.dedupe.buffer.size=2097152
      auto.create.topics.enable=false
      unclean.leader.election.enable=true
      replica.lag.time.max.ms=1000
      broker.heartbeat.interval.ms=200
      broker.session.timeout.ms=120000
      group.initial.rebalance.delay.ms=0
      offsets.topic.num.partitions=1
      offsets.topic.replication.factor=1
      transaction.state.log.num.partitions=1
      transaction.state.log.replication.factor=1
      transaction.state.log.min.isr=1`,
    )
    return path
  }

  const nodes: ChildProcess[] = []
  async function stop() {
    await Promise.all(nodes.map(node => killProcess(node)))
    rmSync(directory, { recursive: true, force: true })
  }

  async function launch(settings: string, clientAddress: string): Promise<ChildProcess> {
    const node = spawn('java', [...java, 'kafka.Kafka', settings], { stdio: ['ignore', 'ignore', 'pipe'] })
    nodes.push(node)
    let stderr = ''
    node.stderr.on('data', chunk => {
      stderr += chunk
    })
    // These jars include no logging backend, so there is no startup message to wait for.
    const admin = new Admin({ clientId: 'test', bootstrapBrokers: [clientAddress], retries: 0 })
    try {
      const isReady = () =>
        admin.metadata({ topics: [], forceUpdate: true }).then(
          ({ brokers }) => brokers.size === nodes.length,
          () => false,
        )
      await vi.waitUntil(() => node.exitCode !== null || isReady(), { timeout: 100_000, interval: 250 })
      if (node.exitCode !== null) throw new Error(`Kafka exited during startup:\n${stderr}`)
      return node
    } catch (error) {
      await stop()
      throw error
    } finally {
      await admin.close()
    }
  }

  async function addBroker() {
    // Followers replicate from this node through a proxy, which the test can cut.
    const [client, replicaPort, proxyPort] = [await freeAddress(), await freePort(), await freePort()]
    const sockets: Socket[] = []
    const proxy = createServer(near => {
      const far = connect(replicaPort, '127.0.0.1')
      for (const socket of [near, far]) sockets.push(socket.on('error', () => {}))
      near.pipe(far).pipe(near)
    })
    await once(proxy.listen(proxyPort, '127.0.0.1'), 'listening')
    function cutOffFollowers() {
      proxy.close()
      for (const socket of sockets) socket.destroy()
    }
    onTestFinished(cutOffFollowers)

    const settings = configure(
      2,
      `process.roles=broker
      listeners=CLIENT://${client},REPLICA://127.0.0.1:${replicaPort}
      advertised.listeners=CLIENT://${client},REPLICA://127.0.0.1:${proxyPort}`,
    )
    // Formatting writes only this file for a node that is not a controller, and would cost another JVM.
    mkdirSync(join(directory, '2'))
    const identity = `version=1\nnode.id=2\ncluster.id=${clusterId}\ndirectory.id=${randomId()}`
    writeFileSync(join(directory, '2/meta.properties'), identity)
    const node = await launch(settings, client)
    onTestFinished(() => killProcess(node))
    return { cutOffFollowers, shutDown: () => void node.kill('SIGTERM') }
  }

  const settings = configure(
    1,
    `process.roles=broker,controller
    listeners=CLIENT://${address},REPLICA://${await freeAddress()},CONTROLLER://${controller}`,
  )
  const format = ['kafka.tools.StorageTool', 'format', '--config', settings, `--cluster-id=${clusterId}`]
  await promisify(execFile)('java', [...java, ...format])
  await launch(settings, address)
  return { address, addBroker, stop }
}
