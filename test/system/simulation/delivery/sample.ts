import type { ConsumerInfo, HealthReport } from '../../../../src/index.js'
import { clock, SECOND } from '../time.js'
import type { Consumer } from './consumer.js'
import type { Message } from './model.js'

export const SAMPLE_INTERVAL_MS = 10 * SECOND

/** What the product reports about a consumer at one moment, and what the model knows. */
export interface Sample {
  info: ConsumerInfo | undefined
  /** The reason of `health()` that concerns this consumer. */
  complaint: string | undefined
  /** The next message of each lane. */
  owed: Message[]
}

export function takeSample(consumer: Consumer, health: HealthReport): Sample {
  const { name, sink, reports } = consumer
  if (sink.faults.length + reports.faults.length > 0) consumer.troubleAt = clock.now
  return {
    info: consumer.log.consumers().find(known => known.name === name),
    complaint: health.reasons.find(reason => reason.startsWith(`Consumer ${name} `)),
    owed: consumer.ledger.heads(),
  }
}

export function describe({ info, owed }: Sample): string {
  const error = (info?.error as Error | undefined)?.message
  return `owes ${owed[0]?.index}, reports ${JSON.stringify({ ...info, error, retries: undefined })}`
}
