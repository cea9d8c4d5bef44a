import { jetstreamManager } from '@nats-io/jetstream'
import { describe, expect, it, onTestFinished } from 'vitest'
import { text } from '../../src/codec/encodings/encoding.js'
import type { Cursor, Wal } from '../../src/core/types.js'
import { openJetStreamWal } from '../../src/jetstream/open.js'
import { range } from '../contract/fixture.js'
import { rejection, walError } from '../helpers/waiting.js'
import { oneServer } from './one-server.js'
import { NO_SERVER, natsServer } from './server.js'

/** Three entries to a message: 1 to 3, 4 to 6, and so on. */
const MESSAGES = 5
const lost = { kind: 'missing', firstIndex: 7, lastIndex: 9 }

describe.skipIf(natsServer === undefined)(`a message in no replica (${natsServer ? 'nats-server' : NO_SERVER})`, () => {
  const at = oneServer()

  /** A log whose third message of entries somebody has deleted. */
  async function damaged(name: string): Promise<Wal<string>> {
    const { streams } = await jetstreamManager(at.nc)
    // As a log's own, except that messages can be deleted from it.
    const subjects = [`wal.${name}.log`, `wal.${name}.ctl`]
    const settings = { discard: 'new', allow_direct: true, allow_atomic: true }
    await streams.add({ name: `WAL_${name}`, subjects, ...settings } as never)
    const options = { encoding: text(), readCacheBytes: 1 }
    const whole = await openJetStreamWal(at.nc, name, options)
    for (const n of range(0, MESSAGES - 1)) await whole.appendBatch(range(1, 3).map(m => `${3 * n + m}`))
    await whole.close()
    await streams.deleteMessage(`WAL_${name}`, 4)
    const wal = await openJetStreamWal(at.nc, name, options)
    onTestFinished(() => wal.close())
    return wal
  }

  /** What a cursor hands out, and what ends it. */
  async function readAll(cursor: Cursor<string>): Promise<{ indexes: number[]; error: unknown }> {
    const indexes: number[] = []
    const error = await rejection(
      (async () => {
        for await (const { index } of cursor) indexes.push(index)
      })(),
    )
    return { indexes, error }
  }

  it('is WAL_CORRUPT with the range of its entries, for every reader, behind all that is in front of it', async () => {
    const wal = await damaged('lost')
    const [replay, tail, got, consumed] = await Promise.all([
      readAll(wal.replay()),
      readAll(wal.tail()),
      walError(wal.get(8), 'WAL_CORRUPT'),
      rejection(wal.consumer('view').run(() => {})),
    ])
    for (const { indexes, error } of [replay, tail]) {
      expect(indexes).toEqual(range(1, 6))
      expect(error).toMatchObject({ code: 'WAL_CORRUPT', ...lost })
    }
    expect(got).toMatchObject(lost)
    expect(consumed).toMatchObject({ code: 'WAL_CORRUPT', ...lost })
    expect(wal.stats().fallbackReads).toBe(0)
  })

  it('is a finding; what lies behind it can be read, and written', async () => {
    const wal = await damaged('found')
    const report = await wal.verify()
    expect(report).toMatchObject({ ok: false, entries: 12, findings: [lost] })
    expect(await wal.append('on')).toBe(16)
    expect((await wal.getRange(10, 16)).map(({ data }) => data)).toEqual([...range(10, 15).map(String), 'on'])
  })
})
