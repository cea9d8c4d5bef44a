import type { WalBase } from '../../core/types/log.js'
import type { InspectedConsumer } from '../admin/consumer-report.js'
import { HttpError } from './http.js'
import type { StateConfig } from './state.js'

const STOP_THE_SERVICE = 'Stop the service first. It has the log open, so its consumers cannot be changed from here.'

/** Throws unless the inspector can change this consumer now. */
export async function consumerToChange({ log, options }: StateConfig, name: string | null): Promise<InspectedConsumer> {
  if (!options.allowChanges || log.change === undefined)
    throw new HttpError(403, 'The inspector is read-only. Restart it with allowChanges (--allow-changes).')
  const consumer = (await log.consumers()).find(candidate => candidate.name === name)
  if (consumer === undefined) throw new HttpError(404, `There is no consumer '${name ?? ''}'.`)

  const needsLock = !log.isWriter && log.fs !== undefined
  if (needsLock && ['open', 'paused', 'failed'].includes((await log.writer()).state))
    throw new HttpError(409, STOP_THE_SERVICE)
  return consumer
}

export async function changeConsumer<Result>(
  config: StateConfig,
  name: string | null,
  change: (wal: WalBase<unknown>, consumer: InspectedConsumer) => Promise<Result>,
): Promise<Result> {
  const consumer = await consumerToChange(config, name)
  return config.log.change!(wal => change(wal, consumer)).catch(error => {
    // The service can have started since the check, or run on another machine.
    throw error?.code === 'WAL_LOCKED' ? new HttpError(409, STOP_THE_SERVICE) : error
  })
}
