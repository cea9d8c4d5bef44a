import { channel } from 'node:diagnostics_channel'
import type { EventEmitter } from 'node:events'
import type { WalInternals } from '../../../common/internals.js'
import type { Logger } from '../../../common/types/opening.js'
import { emitIsolated } from '../../../util/emit.js'
import { nextTick } from '../../../util/timers.js'
import type { ShipEvents } from '../types.js'

const channels = {
  ship: channel('walrus:ship'),
  retry: channel('walrus:ship-retry'),
  held: channel('walrus:ship-held'),
  gap: channel('walrus:ship-gap'),
  retained: channel('walrus:ship-retained'),
  fail: channel('walrus:ship-fail'),
}

interface ReporterConfig {
  wal: WalInternals
  /** Location of the archive. */
  archive: string
  /** Replaces the logger of the log. */
  logger: Logger | undefined
  events: EventEmitter<ShipEvents>
  /** Aborts when the shipper stops. Later log lines would only describe cancelled requests. */
  signal: AbortSignal
}

/** Writes a shipper's log lines, and publishes its events, also on their diagnostics channels. */
export class Reporter {
  readonly #config: ReporterConfig

  constructor(config: ReporterConfig) {
    this.#config = config
  }

  log(level: 'info' | 'warn' | 'error', fields: object, message: string): void {
    const { wal, archive, logger = wal.logger, signal } = this.#config
    if (!signal.aborted) logger?.[level]({ directory: wal.log.name, archive, ...fields }, message)
  }

  publish<K extends keyof typeof channels>(name: K, payload: ShipEvents[K][0]): void {
    const { wal, events } = this.#config
    if (channels[name].hasSubscribers) channels[name].publish({ ...payload, directory: wal.log.name })
    nextTick(() => emitIsolated(events, name, [payload]))
  }
}
