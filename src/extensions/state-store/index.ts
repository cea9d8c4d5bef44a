/**
 * A durable map whose changes, results and input positions commit together.
 * @experimental
 * @module walrus-wal/state-store
 */

export { openStateStore } from './open.js'
export type {
  KeyRange,
  ProcessOptions,
  StateStore,
  StateStoreEvents,
  StateStoreOptions,
  StateTransaction,
} from './types.js'
