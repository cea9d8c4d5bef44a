// Keeps totals for each loyalty card, and reports them at each long delay. Both variants read the same input log.
import { importBuild, importStateStore, openSqlite } from '../stores.mjs'

export const LONG_DELAY = 180

function step({ data: { card, delay } }, tx) {
  const before = tx.get(card) ?? { flights: 0, delay: 0 }
  const totals = { flights: before.flights + 1, delay: before.delay + delay }
  tx.set(card, totals)
  if (delay > LONG_DELAY) tx.emit({ card, ...totals })
}

export async function onStateStore({ root, directory, source }) {
  const { json, openWal } = await importBuild(root)
  const { openStateStore } = await importStateStore(root)
  const input = await openWal(source, { encoding: json() })
  const output = await openWal(`${directory}/output`, { encoding: json() })
  const changelog = await openWal(`${directory}/state`, { encoding: json() })
  const store = await openStateStore(changelog, { output })

  await Promise.race([store.process(input, 'alerts', step), input.waitForProcessed('alerts', input.lastIndex)])
  for (const part of [store, input, changelog, output]) await part.close()
}

/** All state is cached in memory. One transaction for each chunk writes the changed keys, the results and the position. */
export async function onSqlite({ root, directory, source }) {
  const { json, openWal } = await importBuild(root)
  const input = await openWal(source, { encoding: json() })
  const db = await openSqlite(directory)
  db.exec(`
    CREATE TABLE cards (card TEXT PRIMARY KEY, flights INT, delay INT) WITHOUT ROWID;
    CREATE TABLE results (card TEXT, flights INT, delay INT);
    CREATE TABLE progress AS SELECT 0 position`)
  const saveCard = db.prepare(
    'INSERT INTO cards VALUES (?, ?, ?) ON CONFLICT DO UPDATE SET flights = excluded.flights, delay = excluded.delay',
  )
  const addResult = db.prepare('INSERT INTO results VALUES (?, ?, ?)')
  const saveProgress = db.prepare('UPDATE progress SET position = ?')

  const [cards, changed] = [new Map(), new Map()]
  const tx = {
    get: card => cards.get(card),
    set(card, totals) {
      cards.set(card, totals)
      changed.set(card, totals)
    },
    emit: ({ card, flights, delay }) => addResult.run(card, flights, delay),
  }
  const commit = db.transaction(chunk => {
    for (const entry of chunk) step(entry, tx)
    for (const [card, { flights, delay }] of changed) saveCard.run(card, flights, delay)
    changed.clear()
    saveProgress.run(chunk.lastIndex)
  })

  for await (const chunk of input.replay({ chunkMaxBytes: 2 ** 20 }).chunks()) commit(chunk)
  db.close()
  await input.close()
}
