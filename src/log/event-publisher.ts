import type { EventEmitter } from 'node:events'
import type { Logger, WalEvents } from '../core/types.js'
import { emitIsolated } from '../util/emit.js'
import { nextTick } from '../util/timers.js'
import { type ChannelName, channels, type LogEvents } from './channels.js'
import { logEvent } from './event-lines.js'

/**
 * Tells the world what happened: the log's events and the diagnostics channels of the same names. Listeners run in a later turn,
 * after the promises of what they are told about have settled, each on its own: what one throws is an uncaught exception of the
 * program, and neither the log nor another listener sees it.
 */
export class EventPublisher {
  readonly #events: EventEmitter<WalEvents>
  readonly #directory: string
  readonly #logger: Logger | undefined

  /** `logger`: undefined where there is none, so that commits cost nothing for its sake. */
  constructor(events: EventEmitter<WalEvents>, directory: string, logger?: Logger) {
    this.#events = events
    this.#directory = directory
    this.#logger = logger
  }

  publishEvent<K extends keyof LogEvents>(name: K, ...payload: LogEvents[K]): void {
    if (this.#logger !== undefined) logEvent(this.#logger, this.#directory, name, payload[0])
    const listening = this.#events.listenerCount(name) > 0
    const diagnostics = channels[name]
    if (!listening && !diagnostics.hasSubscribers) return
    nextTick(() => {
      emitIsolated(this.#events, name, payload)
      this.#publish(name, payload[0])
    })
  }

  /** A channel without an event: `sync`, `recovery`. */
  publish(name: ChannelName, payload: object): void {
    this.#publish(name, payload)
  }

  #publish(name: ChannelName, payload: object | undefined): void {
    const diagnostics = channels[name]
    if (diagnostics.hasSubscribers) diagnostics.publish({ ...payload, directory: this.#directory })
  }
}
