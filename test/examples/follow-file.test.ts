import { once } from 'node:events'
import * as fs from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { json, openWal, type WalOptions } from 'walrus-wal'
import { followFile } from '../../examples/exactly-once-ingestion/follow-file.js'
import { type FolderOptions, followFolder } from '../../examples/exactly-once-ingestion/follow-folder.js'
import { workingDirectory } from './harness.js'

type Row = { n: number; text?: string }

const range = (first: number, count: number) => Array.from({ length: count }, (_, i) => first + i)
const rows = (numbers: number[], text?: string) => numbers.map(n => `${JSON.stringify({ n, text })}\n`).join('')
const until = (check: () => unknown) => vi.waitFor(check, { timeout: 60_000, interval: 5 })

async function setup(walOptions: Omit<WalOptions, 'encoding'> = {}) {
  const root = workingDirectory()
  const folder = join(root, 'inbox')
  fs.mkdirSync(folder)
  const encoding = json<Row>()
  const wal = await openWal(join(root, 'log'), { ...walOptions, encoding })
  onTestFinished(() => wal.close())

  const invalid: number[] = []
  const errors: string[] = []
  const options: FolderOptions<Row> = {
    source: 'inbox',
    match: /^feed/,
    encoding,
    parse: text => ({ data: JSON.parse(text) }),
    onInvalid: (_, { start }) => invalid.push(start),
    onError: error => errors.push(String(error)),
    intervalMs: 0,
    forgetAfterScans: 3,
  }
  const at = (name: string) => join(folder, name)
  return {
    wal,
    at,
    invalid,
    errors,
    follow: (name = 'feed', more?: Partial<typeof options>) => followFile(wal, at(name), { ...options, ...more }),
    stored: async () => (await wal.replay().toArray()).map(({ data }) => data.n),
    /** Runs followFolder() for `count` scans, and calls `afterScan` after each. */
    scan(count: number, afterScan?: (scans: number) => void) {
      const stopping = new AbortController()
      let scans = 0
      // This is read once at the end of each scan.
      const forgetAfterScans = () => {
        if (++scans === count) stopping.abort()
        afterScan?.(scans)
        return options.forgetAfterScans
      }
      const counting = Object.defineProperty({ ...options, signal: stopping.signal }, 'forgetAfterScans', {
        get: forgetAfterScans,
      })
      return followFolder(wal, folder, counting)
    },
  }
}

describe('followFile', () => {
  it('stores the same lines wherever the writer pauses', async () => {
    const { wal, at, follow, invalid } = await setup({ sync: 'never' })
    for (const byte of Buffer.from('\ufeff\r\n{"n":1,"text":"é👍"}\r\n\n{"n":2}\n{"n":3}')) {
      fs.appendFileSync(at('feed'), Buffer.of(byte))
      await follow()
    }
    expect((await wal.replay().toArray()).map(({ data }) => data)).toEqual([{ n: 1, text: 'é👍' }, { n: 2 }])
    expect(invalid).toEqual([])
  })

  it('creates no producer for a file without a complete record', async () => {
    const { wal, at, follow } = await setup()
    for (const content of ['', '\n \n', '{"n":1}']) {
      fs.writeFileSync(at('feed'), content)
      await follow()
    }
    expect(await wal.producers()).toEqual([])
  })

  it('keeps lines and characters whole across reads', async () => {
    const { wal, at, follow } = await setup()
    const records = [5, 100_000, 7, 16_380, 16_381, 3].map((length, n) => ({ n, text: '👍'.repeat(length) }))
    fs.writeFileSync(at('feed'), records.map(record => `${JSON.stringify(record)}\n`).join(''))
    await follow()
    expect((await wal.replay().toArray()).map(({ data }) => data)).toEqual(records)
  })

  it.each([
    ['a torn line and the record after it', '{"n":10{"n":1005}\n'],
    ['a hole of zero bytes', `${'\0'.repeat(200_000)}{"n":5}\n`],
    ['invalid UTF-8', Buffer.from('{"n":5,"text":"\xff"}\n', 'latin1')],
    ['a line above 1 MiB, whose end is valid', `${' '.repeat(1 << 20)}{"n":5}\n`],
    ['a value that the encoding rejects', '{"n":1e999}\n'],
  ])('reports %s once with its offset, and continues', async (_, line) => {
    const { at, follow, stored, invalid } = await setup()
    for (const part of [rows([1, 2]), line, rows([3]), line]) fs.appendFileSync(at('feed'), part)
    await follow()
    await follow()
    fs.appendFileSync(at('feed'), rows([4]))
    await follow()
    expect(await stored()).toEqual([1, 2, 3, 4])
    expect(invalid).toEqual([16, 24 + line.length])
  })

  it('tells files apart that begin with the same hole', async () => {
    const { at, follow, stored } = await setup()
    for (const first of [1, 3]) {
      fs.writeFileSync(at('feed'), '\0'.repeat(2 << 20) + rows([first, first + 1]))
      await follow()
    }
    expect(await stored()).toEqual([2, 4])
  })

  it('stops at a line that the log cannot hold, and skips nothing', async () => {
    const { at, follow, stored } = await setup({ maxEntryBytes: 1000 })
    fs.writeFileSync(at('feed'), rows([1]) + rows([2], 'x'.repeat(1000)) + rows([3]))
    await expect(follow()).rejects.toMatchObject({ code: 'WAL_ENTRY_TOO_LARGE' })
    await follow('feed', { parse: text => ({ data: { n: JSON.parse(text).n } }) })
    expect(await stored()).toEqual([1, 2, 3])
  })

  it('does not parse stored lines again', async () => {
    const { at, follow } = await setup()
    fs.writeFileSync(at('feed'), rows([1, 2]))
    await follow()
    fs.appendFileSync(at('feed'), rows([3]))
    const parse = vi.fn((text: string) => ({ data: JSON.parse(text) }))
    await follow('feed', { parse })
    expect(parse.mock.calls).toEqual([['{"n":3}']])
  })

  it.each([
    ['end of a line that copytruncate has cut', '"}\n'],
    ['end of a nested object', '{"a":1}}\n'],
    ['torn line', '{"n":\n'],
    ['header', 'header\n'],
  ])('tells files apart that begin with the same %s, and reports that line', async (_, line) => {
    const { at, follow, stored, invalid } = await setup()
    for (const numbers of [[1, 2], [3], [4, 5, 6]]) {
      fs.writeFileSync(at('feed'), line + rows(numbers))
      await follow()
    }
    expect(await stored()).toEqual([1, 2, 3, 4, 5, 6])
    expect(invalid).toEqual([0, 0, 0])
  })

  it('does not store a file again if parse starts to reject its first record', async () => {
    const { at, follow, stored } = await setup()
    fs.writeFileSync(at('feed'), rows([1, 2]))
    await follow()
    fs.appendFileSync(at('feed'), rows([3]))
    await follow('feed', { parse: text => ({ data: JSON.parse(text.replace('1', 'invalid')) }) })
    expect(await stored()).toEqual([1, 2, 3])
  })

  it('refuses a file that is not JSON, until isRecord describes its records', async () => {
    const { at, follow, stored } = await setup()
    const parse = (text: string) => ({ data: { n: Number(text) } })
    for (const content of ['n\n1\n', 'n\n2\n3\n']) {
      fs.writeFileSync(at('feed'), content)
      await expect(follow('feed', { parse })).rejects.toThrow('no record')
      await follow('feed', { parse, isRecord: text => /^\d+$/.test(text) })
    }
    expect(await stored()).toEqual([1, 2, 3])
  })

  it('looks for the first record in 1,000 lines only', async () => {
    const { at, follow, stored } = await setup()
    fs.writeFileSync(at('feed'), 'text\n'.repeat(1000) + rows([1]))
    await expect(follow()).rejects.toThrow('no record')
    fs.writeFileSync(at('feed'), 'text\n'.repeat(999) + rows([1]))
    await follow()
    expect(await stored()).toEqual([1])
  })

  it.each([
    ['undo the edit', 'feed', [1, 2, 3, 4]],
    ['only the lines that were never stored', 'feed.new', [4]],
  ])('stores each line of an edited file once after the advice "%s"', async (advice, name, numbers) => {
    const { at, follow, stored } = await setup()
    fs.writeFileSync(at('feed'), rows([1, 2, 3]))
    await follow()
    fs.writeFileSync(at('feed'), rows([1, 3, 4]))
    await expect(follow()).rejects.toThrow(advice)
    fs.writeFileSync(at(name), rows(numbers))
    await follow(name)
    expect(await stored()).toEqual([1, 2, 3, 4])
  })

  it.each([
    ['shorter', [0, 4]],
    ['as long', [0, 4, 5]],
    ['longer', [0, 4, 5, 6]],
  ])('refuses a file with the same first record and other lines that is %s', async (_, numbers) => {
    const { at, follow, stored } = await setup()
    fs.writeFileSync(at('feed'), rows([0, 1, 2]))
    await follow()
    fs.writeFileSync(at('feed'), rows(numbers))
    await expect(follow()).rejects.toThrow('same first record')
    expect(await stored()).toEqual([0, 1, 2])
  })

  it('does not repeat the lines that an aborted call has left in the write queue', async () => {
    const retention = { maxBytes: 512 << 10, deleteConsumed: true, holdForConsumers: ['sink'] }
    const { wal, at, follow } = await setup({ retention })
    fs.writeFileSync(at('feed'), rows([1]))
    const stopping = new AbortController()
    const first = follow('feed', {
      signal: stopping.signal,
      parse(text) {
        // These fill the log, so the line's batch stays in the queue behind them.
        for (let i = 0; i < 6; i++) void wal.append({ n: 0, text: 'x'.repeat(200_000) })
        return { data: JSON.parse(text) }
      },
    })
    await once(wal, 'pause')
    stopping.abort()
    await expect(first).rejects.toThrow()
    expect([wal.lastIndex, await wal.producers()]).toEqual([7, []])

    fs.appendFileSync(at('feed'), rows([2]))
    const second = follow()
    await sleep(100) // Time for a read of the outdated sequence. Correct code passes with any delay.
    void wal.consumer('sink').run(() => {})
    await second
    expect(wal.lastIndex).toBe(8)
  })

  describe('while it waits for a full log', () => {
    const PADDING = 'x'.repeat(1000)
    const [OLD, NEW] = [range(10_000, 3000), range(20_000, 3000)]

    async function setupWaiting() {
      const retention = { maxBytes: 512 << 10, deleteConsumed: true, holdForConsumers: ['sink'] }
      const rig = await setup({ retention, highWaterMark: 64 << 10, sync: 'never' })
      const { wal, at, follow } = rig
      fs.writeFileSync(at('feed'), rows(OLD, PADDING))
      const paused = once(wal, 'pause')
      const waiting = follow()
      waiting.catch(() => {})
      await paused

      const delivered: number[] = []
      return {
        ...rig,
        waiting,
        startSink: () =>
          void wal.consumer('sink').run(chunk => void delivered.push(...chunk.map(({ data }) => data.n))),
        async delivered() {
          await wal.waitForProcessed('sink', wal.lastIndex)
          return delivered
        },
      }
    }

    it('finishes a file that is renamed', async () => {
      const { at, follow, waiting, startSink, delivered } = await setupWaiting()
      fs.renameSync(at('feed'), at('feed.1'))
      fs.writeFileSync(at('feed'), rows([1]))
      startSink()
      await waiting
      expect(await delivered()).toEqual(OLD)
      for (const name of ['feed.1', 'feed']) await follow(name)
      expect(await delivered()).toEqual([...OLD, 1])
    })

    it.each([
      ['stays short', NEW.slice(0, 5)],
      ['grows past the old offset', NEW],
    ])('does not mix two files after copytruncate, if the new one %s', async (_, numbers) => {
      const { at, follow, waiting, startSink, delivered, invalid } = await setupWaiting()
      fs.copyFileSync(at('feed'), at('feed.1'))
      fs.writeFileSync(at('feed'), rows(numbers, PADDING))
      startSink()
      await waiting
      for (const name of ['feed.1', 'feed']) await follow(name)
      expect(await delivered()).toEqual([...OLD, ...numbers])
      expect(invalid).toEqual([])
    })

    it('stops if the file is written again with the same first record', async () => {
      const { at, waiting, startSink, delivered } = await setupWaiting()
      fs.writeFileSync(at('feed'), rows([OLD[0]!, ...NEW], PADDING))
      startSink()
      await expect(waiting).rejects.toThrow('same first record')
      expect((await delivered()).filter(n => n >= NEW[0]!)).toEqual([])
    })

    it('refuses an overlapping call', async () => {
      const { follow } = await setupWaiting()
      await expect(follow()).rejects.toMatchObject({ code: 'WAL_PRODUCER_ACTIVE' })
    })
  })
})

describe('followFolder', () => {
  it('follows a copy that is seen half written, and reports it once', async () => {
    const { at, scan, stored, errors } = await setup()
    fs.writeFileSync(at('feed'), rows([1, 2]))
    fs.writeFileSync(at('other.gz'), rows([9]))
    await scan(5, scans => {
      if (scans === 1) fs.writeFileSync(at('feed.1'), rows([1]))
      if (scans !== 4) return
      fs.appendFileSync(at('feed.1'), rows([2, 3]))
      fs.writeFileSync(at('feed'), rows([4]))
    })
    expect((await stored()).sort()).toEqual([1, 2, 3, 4])
    expect(errors).toEqual([expect.stringContaining('incomplete copy')])
  })

  async function setupWithMissingFile() {
    const rig = await setup()
    fs.writeFileSync(rig.at('feed'), rows([1]))
    fs.writeFileSync(rig.at('feed.1'), rows([2]))
    await rig.scan(1)
    fs.renameSync(rig.at('feed.1'), rig.at('away'))
    return rig
  }

  it('frees the producer of a deleted file, and no other', async () => {
    const { wal, scan } = await setupWithMissingFile()
    for (const id of ['kafka', 'inbox:2:abc']) await wal.appendBatch([], { producer: { id, sequence: 1 } })
    await scan(2)
    expect(await wal.producers()).toHaveLength(4)
    await scan(3)
    expect(await wal.producers()).toHaveLength(3)
  })

  it('counts only misses in a row', async () => {
    const { at, scan, stored } = await setupWithMissingFile()
    await scan(12, scans => {
      if (scans % 3 === 2) fs.renameSync(at('away'), at('feed.1'))
      if (scans % 3 === 1 && scans > 1) fs.renameSync(at('feed.1'), at('away'))
    })
    expect((await stored()).sort()).toEqual([1, 2])
  })

  it('frees nothing while the folder is empty', async () => {
    const { wal, at, scan } = await setupWithMissingFile()
    fs.rmSync(at('feed'))
    await scan(10)
    expect(await wal.producers()).toHaveLength(2)
  })

  it('frees nothing while a file is unreadable, and follows the others', async () => {
    const { wal, at, scan, stored, errors } = await setupWithMissingFile()
    fs.symlinkSync(at('feed.0'), at('feed.0'))
    fs.appendFileSync(at('feed'), rows([3]))
    await scan(10)
    expect(await wal.producers()).toHaveLength(2)
    expect((await stored()).sort()).toEqual([1, 2, 3])
    expect(errors).toEqual([expect.stringContaining('ELOOP')])
  })

  it('reports a dangling symbolic link, and frees nothing until it is removed', async () => {
    const { wal, at, scan, errors } = await setupWithMissingFile()
    fs.symlinkSync(at('unmounted'), at('feed.link'))
    await scan(10)
    expect(errors).toEqual([expect.stringContaining('ENOENT')])
    expect(await wal.producers()).toHaveLength(2)
    fs.rmSync(at('feed.link'))
    await scan(3)
    expect(await wal.producers()).toHaveLength(1)
  })

  it('reports a file without a record once, and still frees producers', async () => {
    const { wal, at, scan, errors } = await setupWithMissingFile()
    fs.writeFileSync(at('feed.2'), '"}\n')
    await scan(5)
    expect(errors).toEqual([expect.stringContaining('no record')])
    expect(await wal.producers()).toHaveLength(1)
  })

  it('gets past the limit on producers by freeing those of deleted files', async () => {
    const { wal, at, scan, stored, errors } = await setup({ sync: 'never' })
    await Promise.all(range(0, 1024).map(n => wal.appendBatch([], { producer: { id: `inbox:${n}`, sequence: 1 } })))
    fs.writeFileSync(at('feed'), rows([1]))
    await scan(4)
    expect(errors).toEqual([expect.stringContaining('limit of 1024 producers')])
    expect([await stored(), (await wal.producers()).length]).toEqual([[1], 1])
  })

  it('rejects when the log is closed', async () => {
    const { wal, at, scan } = await setup()
    fs.writeFileSync(at('feed'), rows([1]))
    const ended = scan(Infinity).catch(error => error.code)
    await until(() => expect(wal.committedIndex).toBe(1))
    await wal.close()
    expect(await ended).toBe('WAL_CLOSED')
  })
})
