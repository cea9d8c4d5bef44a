import { foreignCheckpointError } from '../checkpoints/status.js'
import type { CheckpointReader, ConsumerPosition } from '../common/backend/checkpoint-store.js'
import type { ReadableLog } from '../common/backend/log.js'
import type { History } from '../common/history.js'
import { divergedError, divergenceAt } from '../common/position.js'

/** Reads a checkpoint without creating a consumer. `loss` is set if this log cannot continue from it. */
export function loadPosition(
  { log, history }: { log: Pick<ReadableLog<unknown>, 'firstIndex'>; history: History },
  name: string,
  store: CheckpointReader,
): ConsumerPosition | undefined {
  const found = store.load(name)
  const { logId, epochs } = history
  if (found.kind === 'missing') return undefined
  if (found.kind === 'unusable') return { name, index: 0, loss: found.error }
  const { position, failure, isProjection } = found
  const { index } = position
  if (found.logId !== logId) return { name, index, loss: foreignCheckpointError(store.locate(name)) }
  const loss = divergenceAt(position, epochs, log.firstIndex)
  return { name, index, position, failure, isProjection, ...(loss && { loss: divergedError(name, loss) }) }
}
