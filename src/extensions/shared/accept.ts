import type { AcceptBatchOptions } from '../../common/backend/admission.js'
import { checkSequence, copyEntryOptions } from '../../common/entry.js'
import { keyRule, type ProducerLease } from '../../common/keys.js'
import type { IndexRange } from '../../common/types/reports.js'
import { checkArgument, checkOptions, integerOf, rules } from '../../common/validate.js'
import type { FileLog } from '../../file-backend/file-log.js'
import type { WireBatch, WireNumbered, WireProducer } from './protocol.js'

export type OwnedLog = FileLog<never, unknown>

export interface Accepted {
  readonly range: IndexRange
  /** Batches of one commit share this promise. It is undefined if the batch stores nothing. */
  readonly committed: Promise<void> | undefined
}

const checksumRule = integerOf(0, 0xffffffff)
const wireProducerRules = {
  id: { ...keyRule, required: true },
  sequence: { must: 'be a decimal string', isType: (value: unknown) => typeof value === 'string', required: true },
  checksum: checksumRule,
  batchChecksum: checksumRule,
  contiguous: rules.boolean,
} as const

/** Passes a client's batch to the owner's log. `data` has the payload of each entry. Throws if the log rejects it. */
export function acceptBatch(
  log: OwnedLog,
  batch: WireBatch,
  data: readonly Buffer[],
  options: AcceptBatchOptions,
): Accepted {
  const producer = batch.producer && parseProducer(batch.producer)
  const entries = batch.entries.map((entry, i) => ({
    data: data[i]!,
    expectedVersion: entry.expectedVersion,
    ...copyEntryOptions(entry),
  }))
  const range = log.writer.admission.acceptEncoded(entries, { ...options, producer })
  if (range.count > 0) return { range, committed: log.committed(range.lastIndex) }
  return { range, committed: producer && log.writer.conditions.producerCommitted(producer.id) }
}

/** Like acceptBatch(), for one entry without metadata. */
export function acceptPlain(log: OwnedLog, data: Buffer): Accepted {
  const range = log.writer.admission.acceptEncoded([{ data }], {})
  return { range, committed: log.committed(range.lastIndex) }
}

/** Like acceptPlain(), for a producer that numbers its chunks. A leased id is known to be valid. */
export function acceptNumbered(
  log: OwnedLog,
  [, id, sequence, checksum]: WireNumbered,
  data: Buffer,
  lease: ProducerLease | undefined,
): Accepted {
  if (lease === undefined) checkArgument('a producer', 'id', id, keyRule)
  checkArgument('a producer', 'checksum', checksum, checksumRule)
  const producer = { id, sequence: checkSequence(BigInt(sequence)), checksum }
  const range = log.writer.admission.acceptEncoded([{ data }], { producer, lease })
  return { range, committed: log.committed(range.lastIndex) }
}

function parseProducer(producer: WireProducer) {
  checkOptions('a producer', producer, wireProducerRules)
  return { ...producer, sequence: checkSequence(BigInt(producer.sequence)) }
}
