// A first line that is a list of objects is held back, but must be stored whenever any other line would be.
import { PassThrough } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { Subject } from 'rxjs'
import { describe, expect, test } from 'vitest'
import { shareWal } from '../../src/extensions/shared/index.js'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { json, lines, openWal, type Wal } from '../../src/index.js'
import { appendTo } from '../../src/rxjs.js'
import { IS_WINDOWS } from '../helpers/platform.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { turns } from '../helpers/waiting.js'
import { storedData } from './write-streams.js'

const LIST = [{ n: 1 }, { n: 2 }]
const LINE = `${JSON.stringify(LIST)}\n`

type Feed = (wal: Wal<unknown>, source: PassThrough) => Promise<unknown>

const FEEDS: Record<string, Feed> = {
  'writable()': (wal, source) => pipeline(source, wal.writable({ input: 'lines' })),
  'a producer': (wal, source) => pipeline(source, wal.writable({ input: 'lines', producer: { id: 'feed' } })),
  'lines()': (wal, source) => pipeline(source, lines({ as: 'json' }), wal.writable()),
  'transform()': (wal, source) => pipeline(source, wal.transform({ input: 'lines' }).resume()),
  'appendTo()': (wal, source) => {
    const chunks = new Subject<Buffer>()
    source.on('data', chunk => chunks.next(chunk))
    source.on('end', () => chunks.complete()).on('error', error => chunks.error(error))
    return chunks.pipe(appendTo(wal, { input: 'lines' })).forEach(() => {})
  },
}

async function startFeed(feed: Feed, wal: Wal<unknown>) {
  const source = new PassThrough()
  const outcome = feed(wal, source).catch(error => error)
  source.write(LINE)
  await turns()
  return { source, outcome }
}

describe.each(Object.entries(FEEDS))('a list that is the first line of %s', (name, feed) => {
  test('is durable once sync() has resolved', async () => {
    await using wal = await openMemoryWal({ encoding: json() })
    const { source } = await startFeed(feed, wal)
    await wal.sync()
    expect(wal.durableIndex).toBe(1)
    source.destroy(new Error('done'))
  })

  test('stores nothing if it is the whole input, even if another caller syncs meanwhile', async () => {
    await using wal = await openMemoryWal({ encoding: json() })
    const { source, outcome } = await startFeed(feed, wal)
    const syncing = wal.sync()
    source.end()
    await syncing
    expect([await outcome, wal.lastIndex]).toMatchObject([{ code: 'WAL_INVALID_ENTRY' }, 0])
  })

  describe.each(IS_WINDOWS || name === 'transform()' ? [openWal] : [openWal, shareWal])('with %o', open => {
    test('is stored by close()', async () => {
      const directory = tempDirectory('held-line')
      const wal = await (open as typeof openWal)(directory, { encoding: json() })
      await startFeed(feed, wal)
      await wal.close()
      await using reopened = await openWal(directory, { encoding: json() })
      expect(await storedData(reopened)).toEqual([LIST])
    })

    test('is stored before the failure of its source is reported', async () => {
      await using wal = await (open as typeof openWal)(tempDirectory('held-line'), { encoding: json() })
      const { source, outcome } = await startFeed(feed, wal)
      source.destroy(new Error('reset'))
      expect(await outcome).toMatchObject({ message: 'reset' })
      // In Node.js 20, pipeline() rejects without waiting for its last stream to close, and so before any line commits.
      if (process.versions.node.startsWith('20.')) await expect.poll(() => storedData(wal)).toHaveLength(1)
      expect(await storedData(wal)).toEqual([LIST])
    })
  })

  test('is not stored after a truncation that interrupts its stream', async () => {
    await using wal = await openMemoryWal({ encoding: json() })
    await wal.append(1)
    const { outcome } = await startFeed(feed, wal)
    await wal.truncateAfter(0)
    expect([await outcome, wal.lastIndex]).toMatchObject([{ code: 'WAL_TRUNCATED' }, 0])
  })
})
