import { setImmediate } from '../../util/timers.js'
import { BLOCK_BYTES } from '../block.js'
import type { BigIntOption, Callback } from '../calls.js'
import { Ring } from './ring.js'

/** A node:fs call. For `read` and `write`, `args` is descriptor, shared memory offset, length and file position. */
export interface Request {
  name: string
  args: readonly (string | number | BigIntOption)[]
}

/** The return value or error of a call. */
export interface Reply {
  value?: unknown
  error?: { message: string }
}

/** Executes requests one at a time and replies in request order. */
export interface Thread {
  /** Page-aligned memory shared with the thread. */
  readonly memory: Buffer
  send(request: Request): void
  /** Sets whether the thread keeps the process alive. */
  keepAlive(enabled: boolean): void
}

interface PendingCall {
  done: Callback<never>
  /** Offset of the call's data in shared memory, if it has any. */
  at: number | undefined
  /** Destination of a read. */
  into: Uint8Array | undefined
}

/**
 * Sends calls to a thread in order and completes them as replies arrive. Data is copied through shared memory when a
 * call is sent, which can be later than when it was queued. Views of the shared memory are never exposed.
 */
export class ThreadChannel {
  readonly #thread: Thread
  readonly #ring: Ring
  /** Half the shared memory, so that two transfers fit. Block-aligned for direct reads. */
  readonly #maxTransferBytes: number
  readonly #inFlight: PendingCall[] = []
  /** Calls waiting for free shared memory, and the calls queued after them. */
  readonly #queued: (() => boolean)[] = []
  #idleWaiters: (() => void)[] = []
  #ended: { cause: unknown } | undefined

  constructor(thread: Thread) {
    this.#thread = thread
    this.#ring = new Ring(thread.memory.length)
    this.#maxTransferBytes = Math.floor(thread.memory.length / 2 / BLOCK_BYTES) * BLOCK_BYTES
  }

  get hasEnded(): boolean {
    return this.#ended !== undefined
  }

  /** Resolves when no calls are queued or in flight. */
  idle(): Promise<void> {
    if (this.#inFlight.length === 0 && this.#queued.length === 0) return Promise.resolve()
    return new Promise(resolve => this.#idleWaiters.push(resolve))
  }

  call<T>(name: string, args: Request['args'], done: Callback<T>): void {
    this.#enqueue(done, () => {
      this.#send({ name, args }, { done, at: undefined, into: undefined })
      return true
    })
  }

  /** Writes consecutive buffers. The write may be short. */
  write(fd: number, buffers: readonly Uint8Array[], position: number, done: Callback<number>): void {
    const bytes = buffers.reduce((sum, buffer) => sum + buffer.length, 0)
    const length = Math.min(bytes, this.#maxTransferBytes)
    this.#enqueue(done, () => {
      const at = this.#ring.allocate(length)
      if (at === undefined) return false
      this.#copy(buffers, at, length)
      this.#send({ name: 'write', args: [fd, at, length, position] }, { done, at, into: undefined })
      return true
    })
  }

  /** The read may be short. */
  read(fd: number, into: Uint8Array, position: number, done: Callback<number>): void {
    const length = Math.min(into.length, this.#maxTransferBytes)
    this.#enqueue(done, () => {
      const at = this.#ring.allocate(length)
      if (at === undefined) return false
      this.#send({ name: 'read', args: [fd, at, length, position] }, { done, at, into })
      return true
    })
  }

  /** Completes the oldest call in flight. */
  settle({ value, error }: Reply): void {
    const { done, at, into } = this.#inFlight.shift()!
    if (at !== undefined) {
      if (into !== undefined && error === undefined)
        into.set(this.#thread.memory.subarray(at, at + (value as number)), 0)
      this.#ring.free()
    }
    while (this.#queued[0]?.()) this.#queued.shift()
    if (this.#inFlight.length === 0) this.#onIdle()
    if (error === undefined) done(null, value as never)
    else done(Object.assign(new Error(error.message), error))
  }

  /** Fails all pending and future calls after the thread has exited. `cause` is its error, if any. */
  end(cause: unknown): void {
    this.#ended = { cause }
    const held = this.#queued.splice(0)
    for (const { done } of this.#inFlight.splice(0)) this.#fail(done)
    for (const start of held) start()
    this.#onIdle()
  }

  #onIdle(): void {
    if (!this.hasEnded) this.#thread.keepAlive(false)
    for (const resolve of this.#idleWaiters.splice(0)) resolve()
  }

  #enqueue<T>(done: Callback<T>, start: () => boolean): void {
    const attempt = () => {
      if (!this.hasEnded) return start()
      this.#fail(done)
      return true
    }
    if (this.hasEnded) setImmediate(attempt)
    else if (this.#queued.length > 0 || !attempt()) this.#queued.push(attempt)
  }

  #fail(done: Callback<never>): void {
    done(new Error('The writer thread has ended', this.#ended))
  }

  #copy(buffers: readonly Uint8Array[], at: number, length: number): void {
    let done = 0
    for (const buffer of buffers) {
      const part = done + buffer.length > length ? buffer.subarray(0, length - done) : buffer
      this.#thread.memory.set(part, at + done)
      done += part.length
    }
  }

  #send(request: Request, call: PendingCall): void {
    if (this.#inFlight.push(call) === 1) this.#thread.keepAlive(true)
    this.#thread.send(request)
  }
}
