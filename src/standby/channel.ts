import type { Socket } from 'node:net'
import type { Clock } from '../util/clock.js'
import { FrameReader, frame, KIND } from './frame.js'

export interface ChannelParts {
  clock: Clock
  /** Something is sent at least so often. */
  heartbeatMs: number
  /** Nothing heard for so long: the other one is gone, or as good as. */
  timeoutMs: number
  maxFrameBytes: number
  onFrame: (kind: number, body: Buffer) => void
  /** Called once, with why. */
  onClose: (error: Error | undefined) => void
}

/** As large as what is read at a time for a copy that catches up. */
const DRAINED_BYTES = 1 << 20

/** A connection that says when it is silent for too long, and never is itself. */
export class Channel {
  readonly #socket: Socket
  readonly #config: ChannelParts
  readonly #reader: FrameReader
  #heardAt: number
  #sentAt: number
  #cancelTimer: (() => void) | undefined
  #error: Error | undefined
  #isClosed = false
  #isPaused = false
  #onDrain: (() => void) | undefined
  sentBytes = 0

  constructor(socket: Socket, parts: ChannelParts) {
    this.#socket = socket
    this.#config = parts
    this.#heardAt = this.#sentAt = parts.clock.monotonic()
    this.#reader = new FrameReader(parts.maxFrameBytes, (kind, body) => {
      if (!this.#isClosed) parts.onFrame(kind, body)
    })
    socket.setNoDelay?.(true)
    socket.on('data', piece => this.#receive(piece))
    socket.on('drain', () => this.#drained())
    socket.on('error', error => this.close(error))
    socket.on('end', () => this.close(new Error('the other side has hung up')))
    socket.on('close', () => this.close(new Error('the connection was cut')))
    this.#tick()
  }

  get isClosed(): boolean {
    return this.#isClosed
  }

  /** Bytes that were given to it and are not on their way yet. */
  get pendingBytes(): number {
    return this.#socket.writableLength
  }

  get silentMs(): number {
    return this.#config.clock.monotonic() - this.#heardAt
  }

  /** The other side has proved who it is: it may say more at a time. */
  allow(maxFrameBytes: number): void {
    this.#reader.maxBytes = maxFrameBytes
  }

  /** In one packet, where they are small. */
  send(...messages: readonly Uint8Array[]): void {
    if (this.#isClosed) return
    this.#sentAt = this.#config.clock.monotonic()
    if (messages.length > 1) this.#socket.cork()
    for (const bytes of messages) {
      this.sentBytes += bytes.length
      this.#socket.write(bytes)
    }
    if (messages.length > 1) this.#socket.uncork()
  }

  /** Resolves once little is waiting to be sent, or the connection is closed. */
  async drained(): Promise<void> {
    while (!this.#isClosed && this.pendingBytes > DRAINED_BYTES) {
      await new Promise<void>(resolve => {
        this.#onDrain = resolve
      })
    }
  }

  /** Nothing more is taken in until `resume`. */
  pause(): void {
    this.#isPaused = true
    this.#socket.pause()
  }

  resume(): void {
    this.#heardAt = this.#config.clock.monotonic()
    this.#isPaused = false
    this.#socket.resume()
  }

  /** What was given to it is sent, for as long as that takes; then it is closed. */
  end(error?: Error): void {
    if (this.#isClosed) return
    const socket = this.#socket
    socket.end()
    const cancel = this.#config.clock.setTimer(() => socket.destroy(), this.#config.timeoutMs)
    socket.once('close', cancel)
    this.#finish(error)
  }

  close(error?: Error): void {
    this.#socket.destroy()
    this.#finish(error)
  }

  #finish(error: Error | undefined): void {
    if (this.#isClosed) return
    this.#isClosed = true
    this.#error = error
    this.#cancelTimer?.()
    this.#drained()
    this.#config.onClose(this.#error)
  }

  #receive(piece: Buffer): void {
    this.#heardAt = this.#config.clock.monotonic()
    if (this.#isClosed) return
    try {
      this.#reader.push(piece)
    } catch (error) {
      this.close(error as Error)
    }
  }

  #drained(): void {
    const waiting = this.#onDrain
    this.#onDrain = undefined
    waiting?.()
  }

  #tick(): void {
    const { clock, heartbeatMs, timeoutMs } = this.#config
    const now = clock.monotonic()
    if (!this.#isPaused && now - this.#heardAt > timeoutMs) {
      this.close(new Error(`nothing was heard for ${Math.round(now - this.#heardAt)} ms`))
      return
    }
    if (now - this.#sentAt >= heartbeatMs) this.send(frame(KIND.ping))
    this.#cancelTimer = clock.setTimer(() => this.#tick(), Math.max(1, Math.min(heartbeatMs, timeoutMs / 2)))
  }
}
