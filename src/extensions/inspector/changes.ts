import { WalError } from '../../common/errors.js'
import type { WalBase } from '../../common/types/log.js'
import type { InspectedConsumer } from '../admin/consumer-report.js'
import { HttpError } from './http.js'
import type { InspectorOptions } from './options.js'
import type { InspectedLog } from './source.js'

export interface ChangeConfig {
  log: InspectedLog
  options: InspectorOptions
}

const STOP_THE_SERVICE = 'Stop the service first. It has the log open, so nothing can be changed from here.'

/** Why nothing can be changed, and the next step. Undefined if changes are allowed. */
export function readOnlyReason({ isWriter, change }: InspectedLog, options: InspectorOptions): string | undefined {
  if (change === undefined)
    return 'The inspector of a follower is read-only. To make changes, run "walrus-wal inspect" with --allow-changes.'
  if (options.allowChanges) return undefined
  const step = isWriter ? 'pass allowChanges: true to inspectorFor()' : 'restart it with --allow-changes'
  return `The inspector is read-only. To make changes, ${step}.`
}

/** Throws unless the inspector can change the log now. */
export async function assertCanChange({ log, options }: ChangeConfig): Promise<void> {
  const reason = readOnlyReason(log, options)
  if (reason !== undefined) throw new HttpError(403, reason)
  const needsLock = !log.isWriter && log.fs !== undefined
  if (needsLock && ['open', 'paused', 'failed'].includes((await log.askWriter()).writer.state))
    throw new WalError('WAL_LOCKED', STOP_THE_SERVICE)
}

export async function consumerToChange(config: ChangeConfig, name: string | null): Promise<InspectedConsumer> {
  await assertCanChange(config)
  const consumer = (await config.log.consumers()).find(candidate => candidate.name === name)
  if (consumer === undefined) throw new HttpError(404, `There is no consumer '${name ?? ''}'.`)
  return consumer
}

export async function changeConsumer<Result>(
  config: ChangeConfig,
  name: string | null,
  change: (wal: WalBase<unknown>, consumer: InspectedConsumer) => Promise<Result>,
): Promise<Result> {
  const consumer = await consumerToChange(config, name)
  return config.log.change!(wal => change(wal, consumer))
}
