import type { Socket } from 'node:net'
import type { TLSSocket } from 'node:tls'
import { WalError } from '../core/errors.js'
import type { Logger, ReplicaInfo } from '../core/types.js'
import type { CopySnapshot, CopySource } from '../log/replicas/copy-source.js'
import { sleep } from '../util/timers.js'
import { Channel } from './channel.js'
import { jsonFrame, jsonOf, KIND } from './frame.js'
import { FRAME_MAX_BYTES, readAck } from './messages.js'
import { type Have, type Plan, planFor } from './plan.js'
import { isNonce, isProof, newNonce, proofOf } from './proof.js'
import { Rate } from './rate.js'
import { Gap, ReplicaSession } from './replica-session.js'
import type { WalServerEvents } from './types.js'

/** What a copy that is at work needs, and more than that. */
const SETTLE_MS = 2000
/** Before somebody has proved who it is. */
const STRANGER_MAX_BYTES = 256 << 10

export interface ServedLogParts {
  source: CopySource
  secret: Uint8Array | undefined
  clientCertificates: boolean
  heartbeatMs: number
  timeoutMs: number
  maxPendingBytes: number
  logger: Logger
  emit: <K extends keyof WalServerEvents>(name: K, ...payload: WalServerEvents[K]) => void
}

interface Replica {
  id: string
  address: string
  channel: Channel
  session: ReplicaSession
  rate: Rate
  countedBytes: number
}

interface Known {
  id: string
  address: string
  replica: Replica | undefined
}

/** A log and the copies of it that are connected, whatever they come by. */
export class ServedLog {
  readonly #config: ServedLogParts
  readonly #known = new Map<string, Known>()
  readonly #channels = new Set<Channel>()
  /** Who has connected to say that it was promoted. */
  readonly #heralds = new WeakSet<Channel>()
  readonly #stopTelling: () => void
  #isClosed = false

  constructor(parts: ServedLogParts) {
    this.#config = parts
    this.#stopTelling = parts.source.tellOf(() => this.replicas())
  }

  // ---- a connection, from its beginning

  /** Takes a connection that was made. `head`: what has been read of it. */
  accept(socket: Socket, head?: Buffer): void {
    const address = addressOf(socket)
    if (this.#isClosed) return void socket.destroy()
    const { source, clientCertificates, heartbeatMs, timeoutMs } = this.#config
    if (clientCertificates && (socket as TLSSocket).authorized !== true) {
      socket.destroy()
      this.#refused(address, new Error('it has shown no certificate that was verified'))
      return
    }
    const nonce = newNonce()
    let onFrame = (kind: number, body: Buffer): void => {
      if (kind === KIND.answer) onFrame = this.#answered(channel, address, { nonce, body })
    }
    let onClose = (error: Error | undefined): void => this.#refused(address, error ?? new Error('it hung up'))
    const channel: Channel = new Channel(socket, {
      ...{ clock: source.clock, heartbeatMs, timeoutMs, maxFrameBytes: STRANGER_MAX_BYTES },
      onFrame: (kind, body) => onFrame(kind, body),
      onClose: error => {
        this.#channels.delete(channel)
        const replica = this.#byChannel(channel)
        if (replica !== undefined) this.#disconnected(replica, error)
        else if (!this.#heralds.has(channel)) onClose(error)
        onClose = () => {}
      },
    })
    this.#channels.add(channel)
    // Whoever does not answer is not waited for, however much else it says.
    const cancel = source.clock.setTimer(() => {
      if (this.#byChannel(channel) === undefined) channel.close(new Error('it did not prove who it is in time'))
    }, timeoutMs)
    socket.once('close', cancel)
    const challenge = { protocol: 'walrus-standby', version: 1, nonce, secret: this.#config.secret !== undefined }
    channel.send(jsonFrame(KIND.challenge, challenge))
    if (head !== undefined && head.length > 0) socket.unshift(head)
  }

  #byChannel(channel: Channel): Replica | undefined {
    for (const { replica } of this.#known.values()) if (replica?.channel === channel) return replica
    return undefined
  }

  /** Checks the proof; gives back what takes the frames from now on. */
  #answered(
    channel: Channel,
    address: string,
    { nonce, body }: { nonce: string; body: Buffer },
  ): (kind: number, body: Buffer) => void {
    const answer = jsonOf(body) ?? {}
    const { nonce: clientNonce, proof, text } = answer
    const { secret } = this.#config
    const isFull = isNonce(clientNonce) && typeof text === 'string'
    const claim = { serverNonce: nonce, clientNonce: String(clientNonce), text: String(text) }
    if (!isFull || (secret !== undefined && !isProof(secret, { role: 'client', ...claim }, proof))) {
      this.#refuse(channel, {
        kind: 'refuse',
        code: 'WAL_UNAUTHORIZED',
        message: `The standby at ${address} has another secret than the server.`,
      })
      return () => {}
    }
    channel.allow(FRAME_MAX_BYTES)
    const hello = jsonOf(Buffer.from(text)) as Hello | undefined
    if (hello === undefined || typeof hello.id !== 'string') {
      channel.close(new Error('it said something that cannot be understood'))
      return () => {}
    }
    const prove = (said: string) =>
      secret === undefined ? undefined : proofOf(secret, { role: 'server', ...claim, text: said })
    if (hello.promoted !== undefined) {
      this.#promoted(channel, hello, prove)
      return () => {}
    }
    return this.#serve(channel, address, { hello, prove })
  }

  /** Who a message before any proof is from need not be proved: it only says no. */
  #refuse(channel: Channel, { code, message, firstIndex, lastIndex }: Extract<Plan, { kind: 'refuse' }>): void {
    const range = firstIndex === undefined ? {} : { firstIndex, lastIndex }
    channel.send(jsonFrame(KIND.refuse, { code, message, ...range }))
    channel.end(new Error(message))
  }

  #serve(channel: Channel, address: string, { hello, prove }: Welcome): (kind: number, body: Buffer) => void {
    const { source, maxPendingBytes, emit } = this.#config
    const session = new ReplicaSession({
      source,
      channel,
      maxPendingBytes,
      onLive: () => emit('live', { id: hello.id, address }),
    })
    const replica: Replica = { id: hello.id, address, channel, session, rate: new Rate(source.clock), countedBytes: 0 }
    this.#known.get(hello.id)?.replica?.channel.close(new Error('the same copy has connected again'))
    const begin = (snapshot: CopySnapshot) => {
      const plan = this.#plan(hello, snapshot)
      if (plan.kind === 'refuse') {
        this.#refuse(channel, plan)
        return undefined
      }
      this.#known.set(hello.id, { id: hello.id, address, replica })
      this.#welcome(replica, plan, { hello, prove })
      return plan.kind === 'continue' ? plan : { segmentId: snapshot.segments[0]!.id, offset: 0 }
    }
    void session.run(begin).catch(error => this.#failed(channel, error))
    return (kind, body) => this.#told(replica, kind, body)
  }

  #failed(channel: Channel, error: unknown): void {
    const isPlain = error instanceof Gap || (error instanceof WalError && error.code === 'WAL_CLOSED')
    if (!isPlain) this.#config.logger.warn({ error }, 'a copy could not be sent the log')
    channel.close(error as Error)
  }

  #plan(hello: Hello, { segments, manifest }: CopySnapshot): Plan {
    const { logId, epochs } = this.#config.source
    const served = { logId, segments, firstIndex: manifest.firstIndex, epochs }
    return planFor(hello.have, served, hello.onDiverged === 'set-aside')
  }

  #welcome(
    { id, channel, address }: Replica,
    plan: Exclude<Plan, { kind: 'refuse' }>,
    { hello, prove }: Welcome,
  ): void {
    const { source, emit, logger } = this.#config
    const { replicas } = source
    const index = plan.kind === 'continue' ? (hello.have?.index ?? 0) : 0
    replicas.starts(id, index)
    const text = JSON.stringify({ generation: replicas.generation, plan })
    const proof = prove(text)
    channel.send(jsonFrame(KIND.start, { text, ...(proof !== undefined && { proof }) }))
    logger.info({ directory: source.directory, copy: id, address, plan }, 'a copy is connected')
    emit('connect', { id, address })
  }

  // ---- what a copy says

  #told({ id }: Replica, kind: number, body: Buffer): void {
    if (kind !== KIND.ack || body.length < 16) return
    const { generation, lastIndex } = readAck(body)
    this.#config.source.replicas.acked(id, lastIndex, generation)
  }

  #promoted(channel: Channel, { id, promoted }: Hello, prove: Welcome['prove']): void {
    const { source, emit } = this.#config
    this.#heralds.add(channel)
    // An epoch that is none of this log's own was begun by somebody else.
    const isOther = promoted!.logId === source.logId && !source.epochs.some(({ id }) => id === promoted!.epoch.id)
    const text = JSON.stringify({ fenced: isOther })
    const proof = prove(text)
    channel.send(jsonFrame(KIND.fenced, { text, ...(proof !== undefined && { proof }) }))
    channel.end()
    if (!isOther) return
    const message = `A copy of the log in ${source.directory} was promoted, and is its writer from index ${promoted!.epoch.startIndex} on (epoch ${promoted!.epoch.counter}).`
    const error = new WalError('WAL_FENCED', message, { firstIndex: promoted!.epoch.startIndex })
    source.fence(error)
    emit('fenced', { id, error })
  }

  #refused(address: string, error: Error): void {
    this.#config.logger.warn({ directory: this.#config.source.directory, address, error }, 'a connection was refused')
    if (!this.#isClosed) this.#config.emit('refuse', { address, error })
  }

  #disconnected(replica: Replica, error: Error | undefined): void {
    const { id, address } = replica
    replica.session.stop()
    const known = this.#known.get(id)
    if (known?.replica === replica) known.replica = undefined
    this.#config.logger.warn({ copy: id, address, error }, 'a copy is no longer connected')
    this.#config.emit('disconnect', { id, address, error })
  }

  // ---- figures

  replicas(): ReplicaInfo[] {
    return [...this.#known.values()].map(known => this.#infoOf(known))
  }

  #infoOf({ id, address, replica }: Known): ReplicaInfo {
    const { source } = this.#config
    const ackedIndex = source.replicas.ackedBy(id)
    const lagEntries = Math.max(0, source.durableIndex - ackedIndex)
    if (replica === undefined) {
      const none = { pendingBytes: 0, sentBytes: 0, bytesPerSecond: 0, silentMs: Number.POSITIVE_INFINITY }
      return { id, address, state: 'disconnected', ackedIndex, lagEntries, ...none }
    }
    const { session, channel, rate } = replica
    rate.add(channel.sentBytes - replica.countedBytes)
    replica.countedBytes = channel.sentBytes
    const flow = { sentBytes: channel.sentBytes, bytesPerSecond: rate.perSecond(), silentMs: channel.silentMs }
    return { id, address, state: session.state, ackedIndex, lagEntries, pendingBytes: session.pendingBytes, ...flow }
  }

  /** Resolves once those that are connected have acknowledged all there is, or after a moment in which they did not. */
  async settle(): Promise<void> {
    const { source } = this.#config
    const until = source.clock.monotonic() + SETTLE_MS
    const isBehind = ({ replica, id }: Known) =>
      replica?.session.state === 'live' && source.replicas.ackedBy(id) < source.durableIndex
    while ([...this.#known.values()].some(isBehind) && source.clock.monotonic() < until) await sleep(5)
  }

  /** Everything that was given to the connections is sent, as far as that is possible, and they are closed. */
  close(): void {
    if (this.#isClosed) return
    this.#isClosed = true
    this.#stopTelling()
    for (const { replica } of this.#known.values()) replica?.session.stop()
    for (const channel of [...this.#channels]) channel.end()
  }
}

/** What a client says of itself, with its proof. */
export interface Hello {
  id: string
  have?: Have
  onDiverged?: 'refuse' | 'set-aside'
  /** It has been promoted, and connects to say so. */
  promoted?: { logId: string; epoch: { counter: number; id: string; startIndex: number } }
}

interface Welcome {
  hello: Hello
  prove: (text: string) => string | undefined
}

function addressOf({ remoteAddress, remotePort }: Socket): string {
  return remoteAddress === undefined ? 'a Unix socket' : `${remoteAddress}:${remotePort}`
}
