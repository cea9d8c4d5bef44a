import { Writable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { describe, expect, it } from 'vitest'
import type { Entry } from '../../src/common/types/entries.js'
import { fill, open, runUntil } from '../helpers/consumers/logs.js'
import { turns, walError } from '../helpers/waiting.js'

describe('checkpoint() of an iterated consumer', () => {
  it('refuses to cover what a stream has read ahead, even after the stream has ended', async () => {
    const { wal } = await open()
    await fill(wal, 20)
    const consumer = wal.consumer('view')
    async function handle({ index }: Entry<string>) {
      await turns(5)
      await consumer.checkpoint(index === 1 ? index : undefined)
    }
    const sink = new Writable({ objectMode: true, write: (entry, _, done) => handle(entry).then(() => done(), done) })

    const error = await walError(pipeline(consumer, sink), 'WAL_INVALID_OPTION')
    expect(error.message).toContain('entry.index')
    await walError(consumer.checkpoint(), 'WAL_INVALID_OPTION')
    await consumer.close()
    expect(wal.consumer('view').checkpointIndex).toBe(1)
  })

  it('needs no index between a seek() and the next delivery, or after a run', async () => {
    const { wal } = await open()
    await fill(wal, 5)
    const consumer = wal.consumer('view')
    const chunks = consumer.chunks()
    await chunks.next()
    await consumer.seek(3)
    await consumer.checkpoint()

    await chunks.next()
    await walError(consumer.checkpoint(), 'WAL_INVALID_OPTION')
    await chunks.return!()
    expect(await runUntil(consumer, 5)).toEqual([3, 4, 5])
    await consumer.checkpoint()
  })

  it.each(['entries', 'chunks'])('passes the filtered entries after the last delivered one (%s)', async mode => {
    const { wal } = await open()
    await wal.appendBatch(['other', 'wanted', 'other'])
    const consumer = wal.consumer('view', { filter: ({ data }) => data === 'wanted' })
    await (mode === 'chunks' ? consumer.chunks() : consumer[Symbol.asyncIterator]()).next()
    await consumer.checkpoint(1)
    expect(consumer.checkpointIndex).toBe(1)
    await consumer.checkpoint(2)
    expect(consumer.checkpointIndex).toBe(3)
  })
})
