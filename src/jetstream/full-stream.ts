import type { WalError } from '../core/errors.js'
import type { Clock } from '../util/clock.js'
import type { StreamApi } from './api.js'
import type { ControlQueue } from './control-queue.js'
import { engineFailure } from './errors.js'
import { withRoom } from './room.js'
import type { Sender } from './sender.js'

export interface FullStreamConfig {
  name: string
  api: StreamApi
  clock: Clock
  sender: Sender
  controls: ControlQueue
  /** 0: entries are never tried by the clock. */
  resumeRetryMs: number
  isClosed: () => boolean
  /** What whoever finds no room is told. */
  refusal: () => WalError
  /** What was held goes on. */
  onRoom: () => void
}

const LONGEST_RETRY_MS = 60_000

/**
 * Tries what a full stream has refused. Truncations, which make room, go in front of all that waits, with some room of their own; entries wait
 * for `resume()`, for a truncation or for the clock. Tries come one after the other, so that each begins with what the one before has left.
 */
export class FullStream {
  readonly #config: FullStreamConfig
  #last: Promise<unknown> = Promise.resolve()
  #isMakingRoom = false
  #cancelRetry: (() => void) | undefined

  constructor(config: FullStreamConfig) {
    this.#config = config
  }

  /** Something was refused, for the `attempt`th time in a row, from 0 on. */
  refused(attempt: number): void {
    const { resumeRetryMs, clock } = this.#config
    this.stop()
    const delayMs = Math.min(resumeRetryMs * 2 ** attempt, Math.max(LONGEST_RETRY_MS, resumeRetryMs))
    if (resumeRetryMs > 0) this.#cancelRetry = clock.setTimer(() => void this.tryHeld(), delayMs)
    if (!this.#isMakingRoom) void this.makeRoom()
  }

  /** Nothing is tried by the clock any more. */
  stop(): void {
    this.#cancelRetry?.()
  }

  /** Resolves once what is being tried has its answer. */
  async settled(): Promise<void> {
    await this.#last
  }

  /** Stores the controls that what is held begins with. Those that make room are refused where even they find none. */
  makeRoom(): Promise<void> {
    return this.#inTurn(async () => {
      const { sender, controls } = this.#config
      const refusal = await this.#storeControls()
      if (refusal === undefined || !sender.isFull) return
      sender.forgetRoomMakers()
      controls.refuseRoomMakers(refusal)
    })
  }

  /** Tries what is held. Resolves with whether the log goes on. */
  tryHeld(): Promise<boolean> {
    return this.#inTurn(async () => {
      const { sender, isClosed, onRoom } = this.#config
      if (isClosed() || (await this.#storeControls()) !== undefined || !(await sender.retry())) return false
      onRoom()
      return true
    })
  }

  /** Resolves with why there is one that cannot be stored. */
  async #storeControls(): Promise<WalError | undefined> {
    const { name, api, sender, controls, isClosed, refusal } = this.#config
    if (sender.isFull && !isClosed()) for (const maker of controls.takeRoomMakers().reverse()) sender.sendFirst(maker)
    this.#isMakingRoom = true
    try {
      while (sender.holdsControl && !isClosed()) if (!(await withRoom(api, () => sender.retry()))) return refusal()
      return undefined
    } catch (error) {
      return engineFailure(name, 'making room', error)
    } finally {
      this.#isMakingRoom = false
    }
  }

  #inTurn<R>(work: () => Promise<R>): Promise<R> {
    const done = this.#last.then(work)
    this.#last = done.catch(() => undefined)
    return done
  }
}
