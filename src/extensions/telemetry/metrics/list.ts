/** A metric shared by all exporters and listed in docs/operations/metrics.md. */
export interface MetricDefinition {
  readonly name: string
  readonly kind: 'histogram' | 'counter' | 'gauge'
  readonly help: string
  /** Histogram upper bounds. Fixed, so that histograms can be aggregated across processes. */
  readonly buckets?: readonly number[]
  /** Set if the value is read from the log at each collection. The other metrics are updated by its events. */
  readonly isSampled?: boolean
  /** Labels in addition to `log`. */
  readonly labels?: readonly string[]
}

const SECONDS = [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10]
const ENTRIES = [1, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 2000, 5000, 10_000]
const BYTES = Array.from({ length: 10 }, (_, power) => 256 * 4 ** power)
const CONSUMER = ['consumer']
const ARCHIVE = ['archive']

function histogram(help: string, buckets: readonly number[]) {
  return { kind: 'histogram', help, buckets } as const
}

function counter(help: string) {
  return { kind: 'counter', help } as const
}

function gauge(help: string, labels: readonly string[] = []) {
  return { kind: 'gauge', help, labels, isSampled: true } as const
}

/** Like those of a gauge, its series appear and disappear with what their labels name. */
function sampledCounter(help: string, labels: readonly string[]) {
  return { kind: 'counter', help, labels, isSampled: true } as const
}

const definitions = {
  walrus_commit_duration_seconds: histogram(
    'Time from the first append of a group commit until the commit completes.',
    SECONDS,
  ),
  walrus_sync_duration_seconds: histogram(
    'Duration of a segment fsync, an O_DSYNC write or a whole rotation.',
    SECONDS,
  ),
  walrus_commit_entries: histogram('Entries per group commit.', ENTRIES),
  walrus_commit_bytes: histogram('Bytes per group commit.', BYTES),
  walrus_committed_entries_total: counter('Entries committed.'),
  walrus_committed_bytes_total: counter('Bytes committed.'),
  walrus_rotations_total: counter('Segments sealed.'),
  walrus_segments_removed_total: counter('Segments deleted by retention or truncation.'),
  walrus_disk_full_errors_total: counter(
    'Writes that failed because the disk or retention.maxBytes was full, including retries.',
  ),
  walrus_dropped_entries_total: counter('Entries that drop-oldest retention deleted while they were still needed.'),
  walrus_failures_total: counter('Times the log entered the failed state.'),
  walrus_refused_calls_total: counter('Calls that ended with WAL_OVERLOADED.'),
  walrus_status: gauge('1 for the current log status, 0 for the others.', ['status']),
  walrus_first_index: gauge('Index of the oldest entry.'),
  walrus_last_index: gauge('Last index assigned to an entry.'),
  walrus_committed_index: gauge('Last committed index.'),
  walrus_durable_index: gauge('Last index known to be on stable storage.'),
  walrus_segments: gauge('Number of segments.'),
  walrus_used_bytes: gauge('Bytes used in all segments before compression, excluding preallocated space.'),
  walrus_pending_bytes: gauge('Bytes appended but not yet committed.'),
  walrus_pending_entries: gauge('Entries appended but not yet committed.'),
  walrus_cursors: gauge('Number of open cursors.'),
  walrus_compaction_timestamp_seconds: gauge(
    'Unix time when compact() last left no deletion for later, or 0 if it has not since the log was opened. Absent if the log has no deletions either.',
  ),
  walrus_producers: gauge('Number of producer ids with a stored sequence. The limit is 1,024.'),
  walrus_consumer_lag_entries: gauge('Committed entries that the consumer has not processed.', CONSUMER),
  walrus_consumer_held_bytes: gauge('Size of the segments that the consumer has yet to process.', CONSUMER),
  walrus_consumer_stalled_seconds: gauge(
    'Seconds without a successful call once stallTimeoutMs has passed, otherwise 0.',
    CONSUMER,
  ),
  walrus_consumer_retrying_keys: gauge('Keys whose next entry is being retried, in a run with concurrency.', CONSUMER),
  walrus_consumer_given_up_entries_total: sampledCounter('Entries skipped or dead-lettered.', CONSUMER),
  walrus_consumer_state: gauge('1 for the current consumer state, 0 for the others.', ['consumer', 'state']),
  walrus_is_follower: gauge('1 for a follower, 0 for a writer.'),
  walrus_follower_unconfirmed_entries: gauge('Entries from a dead writer that the follower cannot prove are durable.'),
  walrus_shipper_state: gauge('1 for the current shipper state, 0 for the others.', ['archive', 'state']),
  walrus_shipper_shipped_index: gauge('Last archived index.', ARCHIVE),
  walrus_shipper_lag_entries: gauge('Durable entries not yet archived.', ARCHIVE),
  walrus_shipper_lag_seconds: gauge('Seconds since the archive was last up to date.', ARCHIVE),
  walrus_shipper_oldest_copy_age_seconds: gauge('Age of the oldest segment copy in the archive.', ARCHIVE),
  walrus_shipper_held_bytes: gauge('Bytes retained until they are archived.', ARCHIVE),
} satisfies Record<string, Omit<MetricDefinition, 'name'>>

export type MetricName = keyof typeof definitions

export const METRICS: readonly (MetricDefinition & { readonly name: MetricName })[] = Object.entries(definitions).map(
  ([name, definition]) => ({ name: name as MetricName, ...definition }),
)
