// What `npm run bench -- --publish` measures and shows. The other workloads guard against regressions.

/** The results page, by heading. A row belongs here if a user could choose a store by it, whether we win or lose. */
export const SECTIONS = {
  'The pipeline': ['unique-random', 'unique-rising', 'payments-unique', 'payments-bulk', 'imports-corrections'],
  'Against other logs': [
    'logs-syncs',
    'logs-callers',
    'logs-grouped',
    'logs-lone',
    'logs-bulk',
    'logs-first-pass',
    'logs-first-pass-memory',
    'logs-first-json',
    'logs-get',
  ],
  'Against embedded databases': [
    'append-1-writer',
    'append-100-writers',
    'pipeline-json',
    'piped-requests',
    'retention',
    'import',
    'export',
    'projection',
    'get-json',
    'changed-byte',
  ],
  'A trickle of appends': ['trickle-cpu', 'trickle-unrelated', 'trickle-unrelated-worker', 'trickle-flushes'],
  "A shop that checks its stock with a view's update()": ['shop-busy', 'shop-cpu', 'shop-lone', 'shop-memory'],
  'Event sourcing': ['aggregates-cached', 'key-read-cold', 'import-and-view', 'call', 'owner-sqlite'],
  'A durable Map of 200,000 keys': ['state-change', 'state-start'],
  'A buffer for PostgreSQL, against an outbox table': ['buffer-steady', 'buffer-drain'],
  'Forwarding and following': ['forward-memory', 'forward-small-heap', 'follower-quiet'],
  'Memory, start and size': ['service-memory', 'service-memory-long', 'recovery', 'disk', 'disk-gzip'],
  'The recorder example and its twins': ['recorder-year', 'recorder-months'],
  'Two programs and their twins on SQLite': ['intake-steady', 'intake-pressure'],
  'Replicated on JetStream': [
    'jetstream-1-writer',
    'jetstream-100-writers',
    'three-hosts',
    'failover-host-killed',
    'failover-host-lost',
    'failover-server-lost',
  ],
}

export const PUBLISHED = Object.values(SECTIONS).flat()

/** The README's table, by workload. It compares like with like, and must keep rows that walrus-wal loses. */
export const README_ROWS = {
  'unique-random': 'A pipeline with `uniqueBy`, for each of a million lines with random ids',
  'payments-unique': 'The program of "Record a stream", for a million payments with rising ids',
  'payments-live': 'The same without ids, for 4,000 payments that arrive one each millisecond',
  'append-100-writers': 'Durable appends from 100 callers',
  'append-free-loop': 'From one caller, with both event loops free',
  'append-blocking': 'From one caller, with both sides blocking',
  'append-1-writer': 'From one caller, our default against a peer that blocks',
  'service-memory': 'Peak memory of a whole service, after 5,000 uploads',
  recovery: 'Start after `kill -9`, with the loading of code',
}
