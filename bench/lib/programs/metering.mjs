// Sums each customer's usage by hour, without duplicates and late events, and posts an alert at a monthly quota.
// Both variants keep enough of the current month to apply a changed price.
import { request } from 'node:http'
import { importBuild, importStateStore, openSqlite } from '../stores.mjs'
import { batches, ingest } from './source.mjs'

export const HOUR_MS = 3_600_000
export const GRACE_MS = 24 * HOUR_MS
export const QUOTA = 2400
export const PRICES = { api: 1, gpu: 3 }

export const hourOf = time => time - (time % HOUR_MS)

export function monthOf(time) {
  const date = new Date(time)
  return Date.UTC(date.getUTCFullYear(), date.getUTCMonth())
}

/** Emits the hours that have ended, and evicts what no later event can need. */
function sweep(tx, watermark) {
  tx.set('watermark', watermark)
  for (const [key, sum] of tx.entries('hour/')) {
    if (sum.hour >= watermark) continue
    tx.emit(sum)
    tx.delete(key)
  }
  for (const [key, time] of tx.entries('seen/')) if (time < watermark) tx.delete(key)
  const openMonth = monthOf(watermark)
  for (const [key, { month }] of tx.entries('month/')) if (month < openMonth) tx.delete(key)
}

function bill(tx, { customer, time, kind, units }) {
  const month = monthOf(time)
  const key = `month/${month}/${customer}`
  const before = tx.get(key) ?? { kinds: {}, isOver: false }
  const kinds = { ...before.kinds, [kind]: (before.kinds[kind] ?? 0) + units }
  const isOver = Object.entries(kinds).reduce((cost, [kind, units]) => cost + PRICES[kind] * units, 0) >= QUOTA
  if (isOver && !before.isOver) tx.emit({ month, customer }, { key: 'alert' })
  tx.set(key, { month, kinds, isOver })
}

function meter({ data }, tx) {
  const { id, customer, time, units } = data
  const watermark = hourOf(time - GRACE_MS)
  if (watermark > (tx.get('watermark') ?? 0)) sweep(tx, watermark)
  if (time < tx.get('watermark') || tx.has(`seen/${id}`)) return
  tx.set(`seen/${id}`, time)

  const hour = hourOf(time)
  const key = `hour/${hour}/${customer}`
  tx.set(key, { hour, customer, units: (tx.get(key)?.units ?? 0) + units })
  bill(tx, data)
}

export async function onStateStore({ root, directory, source, url }) {
  const { json, openWal } = await importBuild(root)
  const { openStateStore } = await importStateStore(root)
  const { forwardToHttp } = await importBuild(root, 'http')
  const open = (name, retention) => openWal(`${directory}/${name}`, { encoding: json(), retention })
  const input = await open('input', { deleteConsumed: true, holdForConsumers: ['meter'] })
  const [output, changelog] = [await open('output'), await open('state')]
  const store = await openStateStore(changelog, { output })
  const alerts = output.consumer('alerts', { keyPrefix: 'alert' })

  const finished = ingest(source, input, 'meter').then(() => alerts.waitForCaughtUp())
  await Promise.race([store.process(input, 'meter', meter), forwardToHttp(alerts, { url }), finished])
  await alerts.stop()
  for (const part of [store, input, changelog, output]) await part.close()
}

function post(url, alerts) {
  return new Promise((resolve, reject) => {
    const sending = request(url, { method: 'POST' }, response => response.resume().on('end', resolve))
    sending.on('error', reject).end(alerts.map(alert => `${JSON.stringify(alert)}\n`).join(''))
  })
}

export async function onSqlite({ directory, source, url }) {
  const db = await openSqlite(directory)
  db.exec(`
    CREATE TABLE usage (time INT, id TEXT, customer TEXT, kind TEXT, units INT, PRIMARY KEY (time, id)) WITHOUT ROWID;
    CREATE TABLE hourly (hour INT, customer TEXT, units INT, PRIMARY KEY (hour, customer)) WITHOUT ROWID;
    CREATE TABLE monthly (month INT, customer TEXT, cost INT, sent INT, PRIMARY KEY (month, customer)) WITHOUT ROWID;
    CREATE TABLE progress AS SELECT 0 seq, 0 watermark;
    CREATE VIEW results AS SELECT hourly.* FROM hourly, progress WHERE hour < watermark`)
  const isDue = `cost >= ${QUOTA} AND NOT sent`
  const addUsage = db.prepare('INSERT OR IGNORE INTO usage VALUES (?, ?, ?, ?, ?)')
  const addToHour = db.prepare(
    'INSERT INTO hourly VALUES (?, ?, ?) ON CONFLICT DO UPDATE SET units = units + excluded.units',
  )
  const addToMonth = db.prepare(
    'INSERT INTO monthly VALUES (?, ?, ?, 0) ON CONFLICT DO UPDATE SET cost = cost + excluded.cost',
  )
  const evictUsage = db.prepare('DELETE FROM usage WHERE time < ?')
  const evictMonths = db.prepare(`DELETE FROM monthly WHERE month < ? AND NOT (${isDue})`)
  const saveProgress = db.prepare('UPDATE progress SET seq = ?, watermark = ?')
  const dueAlerts = db.prepare(`SELECT month, customer FROM monthly WHERE ${isDue}`)
  const markSent = db.prepare(`UPDATE monthly SET sent = 1 WHERE ${isDue}`)

  let watermark = 0
  const commit = db.transaction(events => {
    for (const { id, customer, time, kind, units } of events) {
      watermark = Math.max(watermark, hourOf(time - GRACE_MS))
      if (time < watermark || addUsage.run(time, id, customer, kind, units).changes === 0) continue
      addToHour.run(hourOf(time), customer, units)
      addToMonth.run(monthOf(time), customer, PRICES[kind] * units)
    }
    evictUsage.run(monthOf(watermark))
    evictMonths.run(monthOf(watermark))
    saveProgress.run(events.at(-1).seq, watermark)
  })

  for await (const events of batches(source)) {
    commit(events)
    const alerts = dueAlerts.all()
    if (alerts.length === 0) continue
    await post(url, alerts)
    markSent.run()
  }
  db.close()
}
