import type { EventEmitter } from 'node:events'
import type { Logger, WalEvents } from '../core/types.js'
import { emitIsolated } from '../util/emit.js'
import { nextTick } from '../util/timers.js'
import { type ChannelName, channels, type LogEvents } from './channels.js'
import { logEvent } from './event-lines.js'

/**
 * Publishes events to the logger, event listeners and diagnostics channels. Listeners run asynchronously, after the
 * related promises settle. An exception in a listener becomes an uncaught exception and affects neither the log nor
 * other listeners.
 */
export class EventPublisher {
  readonly #events: EventEmitter<WalEvents>
  readonly #directory: string
  readonly #logger: Logger | undefined

  /** Omit `logger` if logging is off, to avoid building fields for every commit. */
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

  /** Publishes to a diagnostics channel only. */
  publish(name: ChannelName, payload: object): void {
    this.#publish(name, payload)
  }

  #publish(name: ChannelName, payload: object | undefined): void {
    const diagnostics = channels[name]
    if (diagnostics.hasSubscribers) diagnostics.publish({ ...payload, directory: this.#directory })
  }
}
