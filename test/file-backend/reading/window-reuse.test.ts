import { describe, expect, it } from 'vitest'
import type { Encoding } from '../../../src/common/types/entries.js'
import type { ReadOptions } from '../../../src/common/types/reading.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { bytes, json, text } from '../../../src/index.js'
import { openLog } from '../../helpers/open-log.js'
import { useTuning } from '../../helpers/use-tuning.js'
import { WatchedReads } from '../../helpers/watched-reads.js'

describe.each(['binary', 'ndjson'] as const)('reused read windows, %s', format => {
  useTuning({ windowBytes: 4096, firstWindowBytes: 4096 })
  const values = Array.from({ length: 400 }, (_, i) => `"${String(i).padEnd(100, '.')}"`)
  const views: Encoding<string, Buffer> = { name: 'views', encode: data => Buffer.from(data), decode: stored => stored }

  /** Returns what a replay delivered, and the number of buffers that it read into. */
  async function replay<T>(encoding: Encoding<string, T>, options: ReadOptions<T> = {}) {
    const disk = new WatchedReads(new SimulatedFileSystem())
    const wal = await openLog(disk.fileSystem, { format, encoding })
    for (let at = 0; at < values.length; at += 5) await wal.appendBatch(values.slice(at, at + 5))
    const entries = await wal.replay(options).toArray()
    await wal.close()
    return { data: entries.map(({ data }) => String(data)), isReused: disk.buffers.size < disk.reads.length / 2 }
  }

  it('serve a replay that decodes to text or copies', async () => {
    expect(await replay(text())).toEqual({ data: values, isReused: true })
    expect(await replay(bytes(), { copy: true })).toEqual({ data: values, isReused: true })
    expect(await replay(views, { copy: true })).toEqual({ data: values, isReused: true })
  })

  it('are not used if the reader or a custom decoder gets views', async () => {
    expect(await replay(bytes())).toEqual({ data: values, isReused: false })
    expect(await replay(views)).toEqual({ data: values, isReused: false })
    expect(await replay({ ...text(), decode: views.decode })).toEqual({ data: values, isReused: false })
  })

  it('are not visible to upcast', async () => {
    const upcast = (_: unknown, entry: object) => ('data' in entry && entry.data ? 'bytes' : 'none')
    expect(new Set((await replay(json({ upcast }))).data)).toEqual(new Set(['none']))
  })
})
