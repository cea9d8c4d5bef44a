import { PassThrough, Readable } from 'node:stream'
import { finished, pipeline } from 'node:stream/promises'
import { describe, expect, it } from 'vitest'
import { json, type Wal } from '../../src/index.js'
import { openLog } from '../helpers/open-log.js'

describe.each(['writable', 'transform'] as const)('a %s() whose signal has already aborted', method => {
  const aborted = { name: 'AbortError', cause: 'stopping' }
  const create = (wal: Wal<unknown>) => {
    const options = { signal: AbortSignal.abort('stopping'), producer: { id: 'a' } }
    return method === 'writable' ? wal.writable(options) : wal.transform(options)
  }

  it.each([
    ['a stream', () => Readable.from([1])],
    ['an array', () => [1]],
    ['an empty stream', () => new PassThrough().end()],
  ])('fails a pipeline from %s, and releases its producer', async (_, source) => {
    await using wal = await openLog(undefined, { encoding: json<unknown>() })
    await expect(pipeline(source(), create(wal))).rejects.toMatchObject(aborted)
    expect(wal.lastIndex).toBe(0)
    await pipeline([2], wal.writable({ producer: { id: 'a' } }))
  })

  it('stores nothing of what is written at once', async () => {
    await using wal = await openLog(undefined, { encoding: json<unknown>() })
    await expect(finished(create(wal).end(1))).rejects.toMatchObject(aborted)
    expect(wal.lastIndex).toBe(0)
  })
})
