import type { Wal } from '../../../src/common/types/log.js'

export const KEEP_HELD = { keepHeld: true }

/** Opens a consumer whose stored checkpoint is `index`. */
export async function consumerAt(wal: Wal<string>, index: number, name = 'mirror') {
  const consumer = wal.consumer(name)
  await consumer.seek(index + 1)
  await consumer.checkpoint()
  return consumer
}
