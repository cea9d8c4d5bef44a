/** A figure that a log tells to a metrics system; docs/operations/metrics.md lists them. */
export interface MetricDefinition {
  readonly name: string
  readonly kind: 'histogram' | 'counter' | 'gauge'
  readonly help: string
  /** Upper bounds of a histogram. They are fixed, so that figures of many processes can be added up. */
  readonly buckets?: readonly number[]
  /** Beside `log`. */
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
  return { kind: 'gauge', help, labels } as const
}

const definitions = {
  walrus_commit_duration_seconds: histogram('From the first entry of a commit being accepted to its commit.', SECONDS),
  walrus_sync_duration_seconds: histogram('Duration of a sync of a segment file.', SECONDS),
  walrus_commit_entries: histogram('Entries in a commit.', ENTRIES),
  walrus_commit_bytes: histogram('Bytes of a commit.', BYTES),
  walrus_committed_entries_total: counter('Entries committed.'),
  walrus_committed_bytes_total: counter('Bytes committed.'),
  walrus_rotations_total: counter('Segments sealed.'),
  walrus_segments_removed_total: counter('Segments removed, by retention or truncation.'),
  walrus_disk_full_errors_total: counter('Writes that found no space, retries included.'),
  walrus_failures_total: counter('Times that the log went out of service after a failed write or sync.'),
  walrus_status: gauge('1 for the status that the log has, 0 for the others.', ['status']),
  walrus_first_index: gauge('Index of the oldest entry.'),
  walrus_last_index: gauge('Last index given out.'),
  walrus_committed_index: gauge('Last index that is committed.'),
  walrus_durable_index: gauge('Last index known to be on stable storage.'),
  walrus_segments: gauge('Segments there are.'),
  walrus_used_bytes: gauge('Bytes in use in them.'),
  walrus_pending_bytes: gauge('Bytes accepted and not committed.'),
  walrus_pending_entries: gauge('Entries accepted and not committed.'),
  walrus_cursors: gauge('Cursors that are open.'),
  walrus_consumer_lag_entries: gauge('Entries committed that a consumer has not processed.', CONSUMER),
  walrus_consumer_held_bytes: gauge('Bytes that retention holds for a consumer.', CONSUMER),
  walrus_consumer_state: gauge('1 for the state that a consumer has, 0 for the others.', ['consumer', 'state']),
  walrus_is_follower: gauge('1 for a log that is followed, 0 for one that is written here.'),
  walrus_follower_unconfirmed_entries: gauge('Of a follower whose writer is gone: entries it cannot show.'),
  walrus_shipper_state: gauge('1 for the state that a shipper has, 0 for the others.', ['archive', 'state']),
  walrus_shipper_shipped_index: gauge('Last index that is in an archive.', ARCHIVE),
  walrus_shipper_lag_entries: gauge('Durable entries that are not in an archive yet.', ARCHIVE),
  walrus_shipper_lag_seconds: gauge('For how long there have been entries that are not in an archive.', ARCHIVE),
  walrus_shipper_held_bytes: gauge('Bytes that retention holds for an archive.', ARCHIVE),
} satisfies Record<string, Omit<MetricDefinition, 'name'>>

export type MetricName = keyof typeof definitions

/** All of them, by name. */
export const METRICS: readonly (MetricDefinition & { readonly name: MetricName })[] = Object.entries(definitions).map(
  ([name, definition]) => ({ name: name as MetricName, ...definition }),
)
