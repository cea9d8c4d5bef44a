/* The errors of a rerun whose input differs from what its producer has stored. */
import { VerbatimLine } from '../codec/encodings/verbatim.js'
import { WalError } from '../core/errors.js'
import type { ProducerState } from '../core/keys.js'
import type { EntryInput } from '../core/types/entries.js'

/** What the messages need to know about a stream, so that they name only the remedies that it has. */
export interface Wording {
  readonly unit: 'records' | 'batches'
  readonly canUseUniqueBy: boolean
  /** Replaces the advice about options. */
  readonly changedRecords: string | undefined
}

type Entries = readonly EntryInput<unknown>[]

const VERIFY_OFF =
  "If only the fields have changed, and the records and their order have not, set 'verify: false' in 'producer'. Stored entries then keep their old fields."
const UNIQUE_BY =
  "If records can be added, removed or reordered, import into a new log with 'uniqueBy' instead of 'producer'."
const SAME_INVALID =
  'With onInvalid, the same records must be left out, so use the schema, limits and walrus-wal version of the first run.'

export function differentInput(stored: ProducerState, wording: Wording, entries: Entries): WalError {
  const problem = `the input differs somewhere in ${wording.unit} 1 to ${stored.sequence}`
  return numberedMismatch(stored, wording, problem, [VERIFY_OFF], adviceForLines(entries))
}

/** `verify: false` does not apply to this one. */
export function shorterInput(stored: ProducerState, wording: Wording, count: bigint): WalError {
  return numberedMismatch(stored, wording, `the input ended after ${count}`, [], '')
}

function numberedMismatch(
  { id, sequence }: ProducerState,
  { unit, canUseUniqueBy, changedRecords }: Wording,
  problem: string,
  remedies: readonly string[],
  last: string,
): WalError {
  const advice = changedRecords ?? [...remedies, ...(canUseUniqueBy ? [UNIQUE_BY] : []), SAME_INVALID].join(' ') + last
  const message = `Producer '${id}' has stored ${sequence} ${unit}, but ${problem}. Nothing was appended. The original input can still be resumed. ${advice}`
  return new WalError('WAL_MISMATCH', message, { producer: id })
}

/** For explicit sequences. `differing` are the entries at the stored sequence, if the input has others. */
export function otherHistory(
  { id, sequence }: ProducerState,
  wording: Wording,
  problem: string,
  differing?: Entries,
): WalError {
  const remedies = [differing && VERIFY_OFF, wording.canUseUniqueBy && UNIQUE_BY]
    .filter(Boolean)
    .map(text => ` ${text}`)
  const message = `Producer '${id}' has stored sequence ${sequence}, but ${problem}. The source may have been restored or re-created, or its chunks are grouped or encoded differently. The chunk was not appended. Compare the source with the log before you resume: starting after that sequence could lose data.${remedies.join('')}${adviceForLines(differing)}`
  return new WalError('WAL_MISMATCH', message, { producer: id })
}

/** lines() stores a JSON line serialized again, so its checksum can differ from that of the same line taken verbatim. */
function adviceForLines(entries: Entries | undefined): string {
  if (!(entries?.[0]?.data instanceof VerbatimLine)) return ''
  return " An import that began with lines() must be resumed with lines(), not with input: 'lines'."
}
