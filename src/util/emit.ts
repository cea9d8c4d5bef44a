import type { EventEmitter } from 'node:events'
import { setImmediate } from './timers.js'

/**
 * Emits an event. A listener's exception is rethrown asynchronously, so it affects neither the caller nor other
 * listeners.
 */
export function emitIsolated(emitter: EventEmitter, name: string, payload: readonly unknown[]): void {
  for (const listener of emitter.rawListeners(name)) callIsolated(() => Reflect.apply(listener, emitter, payload))
}

function callIsolated(listener: () => unknown): void {
  try {
    listener()
  } catch (error) {
    setImmediate(() => {
      throw error
    })
  }
}
