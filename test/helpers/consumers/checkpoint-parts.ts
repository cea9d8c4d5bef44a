import { MemoryCheckpoints } from '../../../src/checkpoints/memory-checkpoints.js'
import type { RemoteCheckpointStore } from '../../../src/common/backend/checkpoint-store.js'
import { SUPPORTS_ALL } from '../../../src/common/capabilities.js'
import { positionAt } from '../../../src/common/position.js'
import { type CheckpointConfig, openCheckpoint } from '../../../src/consumers/state/checkpoint-parts.js'
import { ManualClock } from '../manual-clock.js'

export const epochs = [{ counter: 1, id: 'ab'.repeat(8), startIndex: 1 }]
export const at = (index: number) => positionAt(index, epochs)
export const failure = { error: { name: 'Error', message: 'down' }, since: 0 }

/** A store in memory, in which the consumer 'view' of the log 'log' is at `index`. It is shared if it has `reload`. */
export function storeAt(index?: number, methods: Partial<RemoteCheckpointStore> = {}) {
  const store = new MemoryCheckpoints()
  const write = store.store.bind(store)
  /** Writes as another process would. */
  const moveTo = (index: number) => void write('view', { logId: 'log', position: at(index) })
  if (index !== undefined) moveTo(index)
  return Object.assign(store, methods, { moveTo })
}

/** The parts of a checkpoint, for a log with nine durable entries. */
export function openParts(store: CheckpointConfig['store'] = storeAt(), { isHandedOver = false } = {}) {
  const clock = new ManualClock()
  const log = { supports: SUPPORTS_ALL, durable: async () => undefined, durableIndex: 9, lastIndex: 9 }
  const parts = openCheckpoint({
    log: log as unknown as CheckpointConfig['log'],
    history: { logId: 'log', epochs } as unknown as CheckpointConfig['history'],
    store,
    name: 'view',
    clock,
    isUncommitted: () => false,
    isHandedOver: () => isHandedOver,
    onChange: () => undefined,
    onStored: () => undefined,
  })
  parts.queue.schedule = { intervalMs: () => 100, keepAlive: () => false }
  return { ...parts, clock }
}
