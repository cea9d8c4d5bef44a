import { type ChildProcess, spawn } from 'node:child_process'
import { randomInt } from 'node:crypto'
import { createSocket } from 'node:dgram'
import { type EventEmitter, once } from 'node:events'
import { readFileSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect, type NatsConnection } from '@nats-io/transport-node'
import { requireTools } from '../machine.js'
import { tempDirectory } from '../temp-directory.js'

/** The server's executable. Set NATS_SERVER to test another version than the one on PATH. */
export function serverCommand(): string {
  const command = process.env['NATS_SERVER']
  if (command === undefined) requireTools('nats-server')
  return command ?? 'nats-server'
}

export interface ServerOptions {
  /** Additional lines of the configuration file. */
  config?: string
  /** Additional lines of its jetstream block. */
  jetstream?: string
  maxPayload?: string
}

/** A nats-server process with a temporary store. */
export class NatsServer {
  readonly port: number
  readonly directory = tempDirectory('nats')
  readonly #connections: NatsConnection[] = []
  #process: ChildProcess | undefined

  private constructor(port: number) {
    this.port = port
  }

  static async start({ config = '', jetstream = '', maxPayload = '8MB' }: ServerOptions = {}): Promise<NatsServer> {
    const server = new NatsServer(await freePort())
    const lines = [
      `server_name: server-${server.port}`,
      `listen: 127.0.0.1:${server.port}`,
      `max_payload: ${maxPayload}`,
      `jetstream {\nstore_dir: "${server.directory}/js"\n${jetstream}\n}`,
      config,
    ]
    writeFileSync(join(server.directory, 'server.conf'), lines.join('\n'))
    await server.start()
    return server
  }

  async start(): Promise<void> {
    this.#process = spawn(serverCommand(), ['-c', 'server.conf', '-l', 'log'], { cwd: this.directory, stdio: 'ignore' })
    await (await this.connect()).close()
  }

  /** Edits the configuration, and makes the running server load it. */
  reload(edit: (config: string) => string): void {
    const path = join(this.directory, 'server.conf')
    writeFileSync(path, edit(readFileSync(path, 'utf8')))
    this.#process!.kill('SIGHUP')
  }

  /** Waits for the server to start. remove() closes the connection. */
  async connect(options: object = {}): Promise<NatsConnection> {
    const servers = `127.0.0.1:${this.port}`
    for (let attempt = 0; ; attempt++) {
      try {
        const connection = await connect({ servers, maxReconnectAttempts: -1, reconnectTimeWait: 100, ...options })
        this.#connections.push(connection)
        return connection
      } catch (error) {
        if (attempt === 400) throw error
        await sleep(50)
      }
    }
  }

  kill(): Promise<void> {
    return killProcess(this.#process)
  }

  async remove(): Promise<void> {
    await Promise.all(this.#connections.map(connection => connection.close()))
    await this.kill()
    rmSync(this.directory, { recursive: true, force: true })
  }
}

export async function killProcess(child: ChildProcess | undefined): Promise<void> {
  if (child?.kill('SIGKILL')) await once(child, 'close')
}

/** Below the ephemeral ports, which an outgoing connection could take before the server binds, or while it is down. */
const END_PORT = 30_000
/** Above 10080, the highest port that fetch() refuses. */
const FIRST_PORT = 10_100

/**
 * Returns a TCP port that no other call gets, in any process, for as long as this process lives.
 *
 * A probe alone cannot promise that, because the port looks free until its server has started, and during each restart.
 * So the process also binds the UDP port with the same number, which the kernel grants only once and frees at exit.
 */
export async function freePort(): Promise<number> {
  for (let attempt = 0; attempt < 1000; attempt++) {
    const port = randomInt(FIRST_PORT, END_PORT)
    const reservation = createSocket('udp4').bind(port, '127.0.0.1').unref()
    if ((await listens(reservation)) && (await isTcpPortFree(port))) return port
    reservation.close()
  }
  throw new Error(`No free port from ${FIRST_PORT} to ${END_PORT}`)
}

async function isTcpPortFree(port: number): Promise<boolean> {
  const probe = createServer().listen(port, '127.0.0.1')
  if (!(await listens(probe))) return false
  await once(probe.close(), 'close')
  return true
}

function listens(socket: EventEmitter): Promise<boolean> {
  return once(socket, 'listening').then(
    () => true,
    () => false,
  )
}
