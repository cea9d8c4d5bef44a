// Deadlines on a state store's ordered keys, and on SQLite with an index. Both must agree with a plain model.
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { START_TIME, times } from '../lib/data.mjs'
import { importStateStore, openSqlite } from '../lib/stores.mjs'

const TICKS_PER_ROUND = 30
const idOf = i => (Math.imul(i + 1, 2654435761) >>> 0).toString(16)
const pad = number => String(number).padStart(16, '0')

/** One timer is due every 2 ms. */
const initialTimers = live => times(live, i => [idOf(i), START_TIME + 2 * i + 1])

/** A second passes, in which 500 timers are added and 500 are postponed. */
function tickAt(tick, live) {
  const now = START_TIME + (tick + 1) * 1000
  const owner = i => tick * 500 + (i < 500 ? live + i : ((tick * 500 + i) * 48271) % live)
  return { now, timers: times(1000, i => [idOf(owner(i)), now + 2 * live + i]) }
}

function model(live, ticks) {
  const [deadlines, expired] = [new Map(initialTimers(live)), []]
  for (const { now, timers } of times(ticks, tick => tickAt(tick, live))) {
    for (const [id, at] of timers) deadlines.set(id, at)
    for (const [id, at] of deadlines) {
      if (at >= now) continue
      expired.push([id, now])
      deadlines.delete(id)
    }
  }
  return { deadlines: [...deadlines], expired }
}

// In both, `commit()` sets timers, and stores a result for each one that has expired.

async function onStateStore({ walrus: { json, openWal }, root, directory, after }) {
  const { openStateStore } = await importStateStore(root)
  const changelog = await openWal(join(directory, 'state'), { encoding: json() })
  const output = await openWal(join(directory, 'output'), { encoding: json() })
  const store = await openStateStore(changelog, { output })
  for (const part of [changelog, output, store]) after(() => part.close())
  return {
    commit: ({ now, timers }) =>
      store.update(tx => {
        for (const [id, at] of timers) {
          const old = tx.get(`timer/${id}`)
          if (old !== undefined) tx.delete(`due/${pad(old)}/${id}`)
          tx.set(`timer/${id}`, at)
          tx.set(`due/${pad(at)}/${id}`, id)
        }
        for (const [key, id] of tx.entries({ prefix: 'due/', lt: `due/${pad(now)}` })) {
          tx.emit({ id, now })
          tx.delete(key)
          tx.delete(`timer/${id}`)
        }
      }),
    read: async () => ({
      deadlines: store.entries('timer/').map(([key, at]) => [key.slice('timer/'.length), at]),
      expired: (await output.replay().toArray()).map(({ data }) => [data.id, data.now]),
    }),
  }
}

async function onSqlite({ directory, after }) {
  const db = await openSqlite(directory)
  after(() => db.close())
  db.exec(`
    CREATE TABLE timers (id TEXT PRIMARY KEY, at INT) WITHOUT ROWID;
    CREATE INDEX due ON timers (at);
    CREATE TABLE results (id TEXT, now INT)`)
  const set = db.prepare('INSERT INTO timers VALUES (?, ?) ON CONFLICT DO UPDATE SET at = excluded.at')
  const report = db.prepare('INSERT INTO results SELECT id, ? FROM timers WHERE at < ?')
  const expire = db.prepare('DELETE FROM timers WHERE at < ?')
  const rowsOf = table => db.prepare(`SELECT * FROM ${table}`).raw().all()
  return {
    commit: db.transaction(({ now, timers }) => {
      for (const [id, at] of timers) set.run(id, at)
      report.run(now, now)
      expire.run(now)
    }),
    read: () => ({ deadlines: rowsOf('timers'), expired: rowsOf('results') }),
  }
}

const textOf = ({ deadlines, expired }) =>
  [deadlines, expired].map(rows => rows.map(String).sort().join(' ')).join('\n')

const contender = open => async context => {
  const live = context.scaled(200_000)
  const { commit, read } = await open(context)
  const initial = initialTimers(live)
  for (let at = 0; at < live; at += 5000) await commit({ now: START_TIME, timers: initial.slice(at, at + 5000) })

  let ticks = 0
  context.after(async () => assert.ok(textOf(await read()) === textOf(model(live, ticks)), 'The results are wrong'))
  return async () => {
    const round = times(TICKS_PER_ROUND, () => tickAt(ticks++, live))
    const before = process.cpuUsage()
    for (const tick of round) await commit(tick)
    const { user, system } = process.cpuUsage(before)
    return (user + system) / 1000
  }
}

export const timers = {
  name: 'timers',
  title: 'Set and expire timers among 200,000, where SQLite has an index',
  unit: 'ms CPU',
  target: 1.5,
  contenders: { 'walrus-wal': contender(onStateStore), SQLite: contender(onSqlite) },
}
