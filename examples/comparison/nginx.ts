// Collects the access logs of nginx sites, such as shop.access.log, and counts the requests by site and status. Each line
// counts once, through kills and logrotate. The latest lines are kept. nginx-sqlite.ts does the same with SQLite alone.
import { basename } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { json, openWal, readModel } from 'walrus-wal'
import { followFiles } from 'walrus-wal/files'

const wal = await openWal('data/nginx/log', {
  encoding: json<{ site: string; line: string }>(),
  retention: { maxBytes: 64 << 20, holdForConsumers: ['hits'] },
})

const database = new DatabaseSync('data/nginx/view.db', { timeout: 10_000 })
database.exec(`PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
  CREATE TABLE IF NOT EXISTS hits (site TEXT, status TEXT, count INTEGER, PRIMARY KEY (site, status))`)
const count = database.prepare('INSERT INTO hits VALUES (?, ?, 1) ON CONFLICT DO UPDATE SET count = count + 1')
const statusOf = (line: string) => line.split('"')[2]?.slice(1, 4) ?? 'unknown'

await Promise.all([
  followFiles(wal, process.argv[2] ?? '/var/log/nginx', {
    name: 'nginx',
    match: /\.access\.log$/, // This includes rotated names, such as shop.access.log.2.gz.
    parse: (line, path) => ({ data: { site: basename(path).split('.access.log')[0]!, line } }),
    onInvalid: error => console.warn('skipped a line: %j', error.message),
  }),
  readModel(wal, 'hits', {
    database,
    tables: ['hits'],
    apply: ({ data }) => count.run(data.site, statusOf(data.line)),
  }).run(),
])
