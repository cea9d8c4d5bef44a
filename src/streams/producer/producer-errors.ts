/* The errors of a stream whose input does not fit what its producer has stored. */
import { VerbatimLine } from '../../codec/encodings/verbatim.js'
import { WalError } from '../../common/errors.js'
import type { ProducerState } from '../../common/keys.js'
import type { EntryInput } from '../../common/types/entries.js'
import type { StreamInputOptions } from '../../common/types/write-streams.js'

/** What the messages need to know about a stream, so that they name only the remedies that it has. */
export interface Wording {
  readonly input: StreamInputOptions['input']
  readonly hasOnInvalid: boolean
  readonly canUseUniqueBy: boolean
  /** Replaces the advice about options. */
  readonly changedRecords: string | undefined
}

type Entries = readonly EntryInput<unknown>[]
/** Only the strings apply. */
type Advice = readonly (string | false | undefined)[]

const VERIFY_OFF =
  "If only the fields have changed, and the records and their order have not, set 'verify: false' in 'producer'. Stored entries then keep their old fields."
const UNIQUE_BY =
  "If records can be added, removed or reordered, import into a new log with 'uniqueBy' instead of 'producer'."
const SAME_INVALID =
  'With onInvalid, the same records must be left out, so use the schema, limits and walrus-wal version of the first run.'

export function differentInput(stored: ProducerState, wording: Wording, entries: Entries): WalError {
  return numberedMismatch(stored, wording, 'the input does not start with the same content', [
    VERIFY_OFF,
    adviceForLines(entries),
  ])
}

/** `verify: false` does not apply to this one. */
export function shorterInput(stored: ProducerState, wording: Wording, count: bigint): WalError {
  return numberedMismatch(stored, wording, `the input ended after ${count}`, [])
}

function numberedMismatch(
  { id, sequence }: ProducerState,
  { input, hasOnInvalid, canUseUniqueBy, changedRecords }: Wording,
  problem: string,
  remedies: Advice,
): WalError {
  const advice = changedRecords
    ? [changedRecords]
    : [...remedies, canUseUniqueBy && UNIQUE_BY, hasOnInvalid && SAME_INVALID]
  const message = `Producer '${id}' has stored ${countOf(sequence, input)}, but ${problem}. Nothing was appended. The original input can still be resumed.${sentences(advice)}`
  return new WalError('WAL_MISMATCH', message, { producer: id })
}

/** For explicit sequences. `differing` are the entries at the stored sequence, if the input has others. */
export function otherHistory(
  { id, sequence }: ProducerState,
  wording: Wording,
  problem: string,
  differing?: Entries,
): WalError {
  const remedies = [differing && VERIFY_OFF, adviceForLines(differing), wording.canUseUniqueBy && UNIQUE_BY]
  const message = `Producer '${id}' has stored sequence ${sequence}, but ${problem}. The source may have been restored or re-created, or its records are grouped or encoded differently. These records were not appended. Compare the source with the log before you resume: starting after that sequence could lose data.${sentences(remedies)}`
  return new WalError('WAL_MISMATCH', message, { producer: id })
}

/** lines() stores a JSON line serialized again, so its checksum can differ from that of the same line taken verbatim. */
function adviceForLines(entries: Entries | undefined): string | undefined {
  const line = entries?.[0]?.data
  if (!(line instanceof VerbatimLine)) return undefined
  const text = line.bytes.toString()
  if (line.value === text || JSON.stringify(line.value) === text) return undefined
  return "If the first run used lines(), resume with lines(), because input: 'lines' stores other bytes."
}

function countOf(count: bigint, input: Wording['input']): string {
  if (input === 'batch') return count === 1n ? '1 batch' : `${count} batches`
  return `${count} ${input === 'lines' ? 'line' : 'record'}${count === 1n ? '' : 's'}`
}

function sentences(advice: Advice): string {
  return advice.map(text => (text ? ` ${text}` : '')).join('')
}

/** Not WAL_DUPLICATE, which callers take as proof that the chunk is stored. */
export function outOfOrder(sequence: bigint, { id, sequence: previous }: ProducerState): WalError {
  const problem =
    sequence === previous
      ? `repeats. Either the source redelivered it, or the position was split. A chunk must contain all entries of one source position. Before you resume after it, compare that position with the log, and append only the entries that the log lacks, without a producer`
      : `is below the previous sequence ${previous}. Either the source rewound or redelivered, or several partitions share the id. Each partition needs its own id. Resuming after lastSequence() would skip chunks that were never stored`
  return new WalError('WAL_INVALID_ENTRY', `Sequence ${sequence} of producer '${id}' ${problem}.`, { producer: id })
}

export function removedEntries(id: string): WalError {
  const message = `Entries of producer '${id}' were removed by truncateAfter() or reset(). Restart the stream to resend them.`
  return new WalError('WAL_TRUNCATED', message, { lost: 'after', producer: id })
}
