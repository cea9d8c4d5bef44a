import type { Socket } from 'node:net'
import { decodeManifest, decodeWatermark } from '../codec/metadata/manifest.js'
import { WalError, type WalErrorCode } from '../core/errors.js'
import type { Clock } from '../util/clock.js'
import { Channel } from './channel.js'
import { jsonFrame, jsonOf, KIND } from './frame.js'
import { FRAME_MAX_BYTES } from './messages.js'
import type { Plan } from './plan.js'
import { isNonce, isProof, newNonce, proofOf } from './proof.js'
import type { Hello } from './served-log.js'

export interface ConnectionParts {
  clock: Clock
  secret: Uint8Array | undefined
  heartbeatMs: number
  timeoutMs: number
  hello: Hello
  /** The server has proved who it is, and says where it begins. */
  onStart: (plan: Exclude<Plan, { kind: 'refuse' }>, generation: number) => void
  onFrame: (kind: number, body: Buffer) => void
  onClose: (error: Error) => void
  onReceived: (bytes: number) => void
}

/** A no that another attempt would get as well. */
const FINAL: ReadonlySet<string> = new Set(['WAL_MISMATCH', 'WAL_FENCED', 'WAL_UNSUPPORTED_VERSION'])

export function isFinal(error: unknown): error is WalError {
  return error instanceof WalError && FINAL.has(error.code)
}

/** A standby's side of a connection: proves who it is, has the server prove the same, and passes on what is sent. */
export function openConnection(socket: Socket, head: Buffer, parts: ConnectionParts): Channel {
  const { clock, heartbeatMs, timeoutMs, onFrame, onClose } = parts
  const handshake = new Handshake(parts)
  const channel: Channel = new Channel(socket, {
    ...{ clock, heartbeatMs, timeoutMs, maxFrameBytes: FRAME_MAX_BYTES },
    onFrame: (kind, body) => {
      parts.onReceived(body.length)
      if (handshake.isOver) onFrame(kind, body)
      else handshake.take(channel, kind, body)
    },
    onClose: error => {
      cancel()
      onClose(handshake.refusal ?? error ?? new Error('the connection was closed'))
    },
  })
  const cancel = clock.setTimer(() => {
    if (!handshake.isOver) channel.close(new Error('the server did not prove who it is in time'))
  }, timeoutMs)
  if (head.length > 0) socket.unshift(head)
  return channel
}

/** What is said before anything of the log is. */
class Handshake {
  readonly #config: ConnectionParts
  #claim: { serverNonce: string; clientNonce: string } | undefined
  /** Why there will be nothing. */
  refusal: WalError | undefined
  isOver = false

  constructor(parts: ConnectionParts) {
    this.#config = parts
  }

  take(channel: Channel, kind: number, body: Buffer): void {
    if (kind === KIND.challenge) this.#answer(channel, body)
    else if (kind === KIND.refuse) this.refusal = refusalOf(body)
    else if (kind === KIND.start || kind === KIND.fenced) this.#start(channel, kind, body)
  }

  #answer(channel: Channel, body: Buffer): void {
    const { secret, hello } = this.#config
    const { protocol, version, nonce, secret: wantsSecret } = jsonOf(body) ?? {}
    if (protocol !== 'walrus-standby' || version !== 1 || !isNonce(nonce)) {
      channel.close(new Error('what answers there is no server of walrus-wal that this version can talk to'))
      return
    }
    if (wantsSecret === true && secret === undefined) {
      this.#refuse(channel, 'The server asks for a secret, and the standby was given none.')
      return
    }
    const numbers = { serverNonce: nonce, clientNonce: newNonce() }
    const text = JSON.stringify(hello)
    const proof = secret === undefined ? undefined : proofOf(secret, { role: 'client', ...numbers, text })
    channel.send(jsonFrame(KIND.answer, { nonce: numbers.clientNonce, text, ...(proof !== undefined && { proof }) }))
    this.#claim = numbers
  }

  #start(channel: Channel, kind: number, body: Buffer): void {
    const { text, proof } = jsonOf(body) ?? {}
    const said = typeof text === 'string' ? jsonOf(Buffer.from(text)) : undefined
    if (said === undefined || !this.#isProved(String(text), proof)) {
      this.#refuse(channel, 'The server did not prove that it knows the secret: it may be another one.')
      return
    }
    this.isOver = true
    if (kind === KIND.fenced) this.#config.onFrame(kind, body)
    else this.#config.onStart(said['plan'] as Exclude<Plan, { kind: 'refuse' }>, Number(said['generation']))
  }

  #isProved(text: string, proof: unknown): boolean {
    const { secret } = this.#config
    const claim = this.#claim
    if (claim === undefined) return false
    return secret === undefined || isProof(secret, { role: 'server', ...claim, text }, proof)
  }

  #refuse(channel: Channel, message: string): void {
    this.refusal = new WalError('WAL_UNAUTHORIZED', message)
    channel.close(this.refusal)
  }
}

function refusalOf(body: Buffer): WalError {
  const { code, message, firstIndex, lastIndex } = jsonOf(body) ?? {}
  const range = typeof firstIndex === 'number' ? { firstIndex, lastIndex: Number(lastIndex) } : {}
  return new WalError(codeOf(code), `The server refuses the standby: ${String(message)}`, range)
}

/** What a server says before it has proved anything is not to stop anybody for good, but for what only stops. */
function codeOf(code: unknown): WalErrorCode {
  return code === 'WAL_MISMATCH' || code === 'WAL_FENCED' ? code : 'WAL_UNAUTHORIZED'
}

export function manifestOf(body: Buffer) {
  const manifest = decodeManifest(Buffer.from(body))
  if (manifest === undefined) throw new Error('a manifest was sent that makes no sense')
  return manifest
}

export function markOf(body: Buffer) {
  const mark = decodeWatermark(Buffer.from(body))
  if (mark === undefined) throw new Error('a mark was sent that makes no sense')
  return mark
}
