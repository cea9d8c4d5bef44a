// The latest of many large documents, by a reverse replay and by SQLite's ORDER BY ... DESC LIMIT 1.
import assert from 'node:assert/strict'
import { times } from '../lib/data.mjs'
import { loadMovies } from '../lib/records.mjs'
import { openSqlite, stores } from '../lib/stores.mjs'

const DOCUMENTS = 800
const MOVIES_PER_DOCUMENT = 40

/** Commits each document by itself, closes the store, and returns the id of the last one. */
async function fill(name, context) {
  const movies = loadMovies()
  const documents = times(context.scaled(DOCUMENTS), id => ({
    id,
    movies: times(MOVIES_PER_DOCUMENT, i => movies[(id + i) % movies.length]),
  }))
  const store = await stores[name]({ ...context, payload: 'json' })
  for (const document of documents) await store.appendAlone(document)
  await store.close()
  return documents.at(-1).id
}

export const newestEntry = {
  name: 'newest-entry',
  title: 'The newest entry of 16 kB, by `replay({ reverse: true, limit: 1 })`',
  unit: 'µs CPU',
  contenders: {
    async 'walrus-wal'(context) {
      const { walrus, directory, after } = context
      const lastId = await fill('walrus-wal', context)
      const wal = await walrus.openWal(directory, { encoding: walrus.json() })
      after(() => wal.close())
      return async () => {
        const [entry] = await wal.replay({ reverse: true, limit: 1 }).toArray()
        assert.equal(entry.data.id, lastId)
        return 1
      }
    },

    async SQLite(context) {
      const lastId = await fill('SQLite', context)
      const db = await openSqlite(context.directory)
      context.after(() => db.close())
      const select = db.prepare('SELECT data FROM events ORDER BY id DESC LIMIT 1').pluck()
      return () => {
        assert.equal(JSON.parse(select.get()).id, lastId)
        return 1
      }
    },
  },
}
