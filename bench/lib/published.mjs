// What `npm run bench -- --publish` measures and shows. The other workloads guard against regressions.

/** The results page, by heading. A row belongs here if a user could choose a store by it, whether we win or lose. */
export const SECTIONS = {
  'The pipeline': [
    'unique-random',
    'unique-rising',
    'payments-unique',
    'payments-bulk',
    'payments-live',
    'imports-corrections',
  ],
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
    'append-free-loop',
    'append-blocking',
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

/** The README's table, by workload. It shows what users do, and must keep rows that walrus-wal loses. */
export const README_ROWS = {
  'pipeline-objects': 'A pipeline of objects, for each of about 220 bytes',
  'pipeline-lines': 'A pipeline of NDJSON lines, for each of about 70 bytes',
  'payments-unique': 'The program of "Record a stream", for a million payments with rising ids',
  'unique-random': 'A pipeline with `uniqueBy`, for each of a million lines with random ids',
  'replay-entries': 'A loop over `replay()`, for each object',
  'follower-quiet': 'The delay from `append()` to a tail in another process',
  'logs-grouped': 'Durable appends from 64 callers, against other logs that are batched by hand',
  'append-64-writers': 'Durable appends from 64 callers, against SQLite batched by hand',
  'append-1-writer': 'From one caller, our default against a peer that blocks',
  'trickle-unrelated': 'The delay of another request beside appends, with syncs of 2 ms and a peer that blocks',
  'service-memory': 'Peak memory of a whole service, after 5,000 uploads',
  recovery: 'Start after `kill -9`, with the loading of code',
}

/**
 * What `--publish --readme` measures: the README's rows, and those that the stored full run lacks. After a change to a
 * workload or its twin, delete its result from results/latest.json and results/readme.json.
 */
export function readmeRunNames(fullRun) {
  const missing = PUBLISHED.filter(name => !fullRun.results.some(result => result.name === name))
  return [...new Set([...Object.keys(README_ROWS), ...missing])]
}
