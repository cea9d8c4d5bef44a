// What `npm run bench -- --publish` measures and shows. The other workloads guard against regressions.

/** The results page, by heading. A row belongs here if a user could choose a store by it, whether we win or lose. */
export const SECTIONS = {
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
  "The README's program and its twin": ['payments-bulk', 'payments-live'],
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

/** The README's table, by workload. It must keep rows that walrus-wal loses. */
export const README_ROWS = {
  'payments-bulk': 'The program of "Record a stream", with a million payments',
  'payments-live': 'The same with a live source, against a peer that is batched by hand',
  'logs-callers': 'Durable appends from 64 callers',
  'logs-grouped': 'The same, with peers batched by hand',
  'logs-lone': 'Durable appends from one caller, synchronous in the peer',
  'trickle-unrelated': 'An unrelated request beside 1,000 appends a second, with 2 ms syncs that block the peer',
  'shop-busy': "1,000 orders that check the stock with a view's `update()`, from 50 callers",
  'shop-lone': 'The same from one caller',
  'shop-memory': 'Peak memory of that shop with 50 callers, including Node.js',
  'logs-first-pass': 'Replay of 100 MB, without checksums in the peer',
  'service-memory': 'Peak memory of a whole service, after 5,000 uploads',
  'service-memory-long': 'The same after 40,000 uploads',
}
