import type { EventEmitter } from 'node:events'
import { defaultLogger } from '../common/logger.js'
import type { WalEvents } from '../common/types/events.js'
import type { Logger } from '../common/types/opening.js'
import type { SegmentInfo } from '../common/types/reports.js'
import { emitIsolated } from '../util/emit.js'
import { nextTick } from '../util/timers.js'
import { type ChannelName, channels } from './channels.js'

/**
 * Publishes events to the logger, event listeners and diagnostics channels. Listeners run asynchronously, after the
 * related promises settle. An exception in a listener becomes an uncaught exception and affects neither the log nor
 * other listeners.
 */
export class EventPublisher {
  readonly #events: EventEmitter<WalEvents>
  readonly #directory: string
  readonly #logger: Logger

  constructor(events: EventEmitter<WalEvents>, directory: string, logger = defaultLogger) {
    this.#events = events
    this.#directory = directory
    this.#logger = logger
  }

  publishEvent<K extends keyof WalEvents>(name: K, ...payload: WalEvents[K]): void {
    logEvent(this.#logger, this.#directory, name, payload[0])
    const listening = this.#events.listenerCount(name) > 0
    const diagnostics = channels[name]
    if (!listening && !diagnostics.hasSubscribers) return
    nextTick(() => {
      emitIsolated(this.#events, name, payload)
      this.publish(name, payload[0])
    })
  }

  /** Publishes to a diagnostics channel only. */
  publish(name: ChannelName, payload: object | undefined): void {
    const diagnostics = channels[name]
    if (diagnostics.hasSubscribers) diagnostics.publish({ ...payload, directory: this.#directory })
  }
}

type Payload<K extends keyof WalEvents> = WalEvents[K][0]

interface EventLine<K extends keyof WalEvents> {
  readonly level: keyof Logger
  readonly message: string
  /** Defaults to the event's payload. */
  readonly fields?: (payload: Payload<K>) => object
}

/** The log line for each event. A failure means different things to a writer and a follower, so each logs its own. */
const LINES: { readonly [K in keyof WalEvents]?: EventLine<K> } = {
  commit: { level: 'debug', message: 'committed' },
  rotate: {
    level: 'info',
    message: 'segment rotated',
    fields: ({ sealed, opened }) => ({ ...segmentFields(sealed), next: opened.id }),
  },
  remove: {
    level: 'info',
    message: 'segment removed',
    fields: ({ segment, reason }) => ({ ...segmentFields(segment), reason }),
  },
  truncate: { level: 'info', message: 'log truncated' },
  drop: { level: 'warn', message: 'log is full, dropped the oldest entries' },
  close: { level: 'info', message: 'log closed' },
}

function segmentFields({ id, path, firstIndex, lastIndex, bytes }: SegmentInfo): object {
  return { segment: id, path, firstIndex, lastIndex, bytes }
}

function logEvent(logger: Logger, directory: string, name: string, payload: object | undefined): void {
  const line = LINES[name as keyof WalEvents] as EventLine<'commit'> | undefined
  // Without a logger, this avoids building the fields of a log line for every commit.
  if (line === undefined || (logger === defaultLogger && line.level === 'debug')) return
  logger[line.level]({ directory, ...(line.fields?.(payload as Payload<'commit'>) ?? payload) }, line.message)
}
