import type { EventEmitter } from 'node:events'
import { outsideCommand } from './command-context.js'
import { setImmediate } from './timers.js'

/**
 * Emits an event. A listener's exception is rethrown asynchronously, so it affects neither the caller nor other
 * listeners.
 */
export function emitIsolated(emitter: EventEmitter, name: string, payload: readonly unknown[]): void {
  for (const listener of emitter.rawListeners(name)) {
    try {
      outsideCommand(() => Reflect.apply(listener, emitter, payload))
    } catch (error) {
      setImmediate(() => {
        throw error
      })
    }
  }
}
