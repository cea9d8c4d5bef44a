// A page of large documents from the middle of a log, newest first. Its floor reads the same entries by index.
import assert from 'node:assert/strict'
import { times } from '../lib/data.mjs'
import { loadMovies } from '../lib/records.mjs'

const DOCUMENTS = 150
const MOVIES_PER_DOCUMENT = 500
const PAGE = 3

const paging = readPage =>
  async function setUp({ walrus, directory, after }) {
    const movies = loadMovies()
    const writer = await walrus.openWal(directory, { encoding: walrus.json(), sync: 'never' })
    for (let id = 1; id <= DOCUMENTS; id++)
      await writer.append({ id, movies: movies.slice(10 * id, 10 * id + MOVIES_PER_DOCUMENT) })
    await writer.close()

    const wal = await walrus.openWal(directory, { encoding: walrus.json() })
    after(() => wal.close())
    let to = DOCUMENTS
    return async () => {
      to = to > DOCUMENTS / 2 ? to - PAGE : DOCUMENTS - 1
      const ids = (await readPage(wal, to)).map(({ data }) => data.id)
      assert.deepEqual(
        ids,
        times(PAGE, i => to - i),
      )
      return 1
    }
  }

export const reversePage = {
  name: 'reverse-page',
  title: 'A reverse page of three entries of 200 kB',
  unit: 'µs CPU',
  target: 2.5,
  contenders: {
    'walrus-wal': paging((wal, to) => wal.replay({ to, reverse: true, limit: PAGE }).toArray()),
    '`getRange()`': paging(async (wal, to) => (await wal.getRange(to - PAGE + 1, to)).reverse()),
  },
}
