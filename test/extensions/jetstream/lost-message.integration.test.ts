import { jetstreamManager } from '@nats-io/jetstream'
import { describe, expect, it, onTestFinished } from 'vitest'
import { health } from '../../../src/api/health.js'
import { text } from '../../../src/codec/encodings/encoding.js'
import type { Wal } from '../../../src/common/types/log.js'
import type { Cursor } from '../../../src/common/types/reading.js'
import { openJetStreamWal } from '../../../src/extensions/jetstream/open.js'
import { logStreamConfig, noRequestTimeout, openWriter } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { range } from '../../helpers/log-fixture.js'
import { rejection, walError } from '../../helpers/waiting.js'

/** Each message holds three entries. */
const MESSAGES = 5
const lost = { kind: 'missing', firstIndex: 7, lastIndex: 9 }

describe('a message that is missing on all replicas', () => {
  const nats = oneServer()

  /** Opens a log whose third message of entries was deleted. */
  async function openWithGap(name: string): Promise<Wal<string>> {
    const { streams } = await jetstreamManager(nats.nc)
    await streams.add(logStreamConfig(name))
    const options = { encoding: text(), readCacheBytes: 1, durability: 'quorum', ...noRequestTimeout } as const
    const intact = await openJetStreamWal(nats.nc, name, options)
    for (const n of range(0, MESSAGES - 1)) await intact.appendBatch(range(1, 3).map(m => `${3 * n + m}`))
    await intact.close()
    await streams.deleteMessage(`WAL_${name}`, 4)
    const wal = await openJetStreamWal(nats.nc, name, options)
    onTestFinished(() => wal.close())
    return wal
  }

  /** Reads a cursor until it fails. */
  async function readAll(cursor: Cursor<string>): Promise<{ indexes: number[]; error: unknown }> {
    const indexes: number[] = []
    const error = await rejection(
      (async () => {
        for await (const { index } of cursor) indexes.push(index)
      })(),
    )
    return { indexes, error }
  }

  it('fails every reader with WAL_CORRUPT and the lost range, after delivering the earlier entries', async () => {
    const wal = await openWithGap('lost')
    const [replay, tail, getError, consumed] = await Promise.all([
      readAll(wal.replay()),
      readAll(wal.tail()),
      walError(wal.get(8), 'WAL_CORRUPT'),
      rejection(wal.consumer('view').run(() => {})),
    ])
    for (const { indexes, error } of [replay, tail]) {
      expect(indexes).toEqual(range(1, 6))
      expect(error).toMatchObject({ code: 'WAL_CORRUPT', ...lost })
    }
    expect(getError).toMatchObject(lost)
    expect(consumed).toMatchObject({ code: 'WAL_CORRUPT', ...lost })
    expect(wal.stats().fallbackReads).toBe(0)
  })

  it('fails health() until a truncation removes the lost entries', async () => {
    const wal = await openWithGap('unhealthy')
    await walError(wal.get(8), 'WAL_CORRUPT')
    expect(health(wal)).toMatchObject({ ok: false, reasons: [expect.stringMatching(/entries 7 to 9\. Call verify/)] })
    await wal.truncateBefore(10)
    expect(health(wal).ok).toBe(true)
  })

  it('is reported by verify(), and later entries stay readable and writable', async () => {
    const wal = await openWithGap('found')
    const report = await wal.verify()
    expect(report).toMatchObject({ ok: false, entries: 12, findings: [lost] })
    expect(await wal.append('on')).toBe(16)
    expect((await wal.getRange(10, 16)).map(({ data }) => data)).toEqual([...range(10, 15).map(String), 'on'])
  })
})

describe('a missing message at the end of the stream', () => {
  const nats = oneServer()

  it.each([
    ['control record', 1],
    ['last frame', 2],
  ])('fails opening with WAL_CORRUPT if it is the %s', async (_, seq) => {
    const { streams } = await jetstreamManager(nats.nc)
    await streams.add(logStreamConfig(`end-${seq}`))
    await (await openWriter(nats.nc, `end-${seq}`)).append('a')
    await streams.deleteMessage(`WAL_end-${seq}`, seq)
    await walError(openWriter(nats.nc, `end-${seq}`), 'WAL_CORRUPT')
  })
})
