// A consumer also holds the entries that its filter skips, so the outage of a sink that gets few entries can fill the
// log. Here, one consumer copies the selected entries to a small log, and a second one sends them from there.
//
// - Size the small log for the longest outage. Erasure must cover it too.
// - A crash can make the copier append an entry twice, with a new entryId(). If the sink must recognize repeats, put
//   an id into the data.
import { json, openWal } from 'walrus-wal'
import { forwardToHttp } from 'walrus-wal/http'

const encoding = json<{ level: string }>()
const wal = await openWal('data/all-lines', { encoding, retention: { maxBytes: 1e9, holdForConsumers: ['alerts'] } })
const alerts = await openWal('data/alert-lines', {
  encoding,
  retention: { maxBytes: 1e8, holdForConsumers: ['pager'] },
})

const copier = wal.consumer('alerts', { filter: ({ data }) => data.level === 'error' })
const copying = copier.run(entries => alerts.appendBatch(entries.map(({ data }) => data)), { onError: 'retry' })
copying.catch(error => console.error('copier stopped:', error))

// Each request has one entry as JSON, and needs a 2xx. A 400, 413 or 422 stops the run, and other failures are retried.
const forwarding = forwardToHttp(alerts.consumer('pager'), {
  url: process.env['PAGER_URL'] ?? 'http://127.0.0.1:8080/',
})
forwarding.catch(error => console.error('pager stopped:', error))

// Usage
await wal.appendBatch([{ level: 'info' }, { level: 'error' }, { level: 'info' }])
await copier.waitForCaughtUp()
console.log(alerts.lastIndex) // 1 (first run)
await wal.close()
await alerts.close()
