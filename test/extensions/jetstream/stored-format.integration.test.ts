// Reads a log with nothing but the NATS client and "JetStream" in docs/reference/format.md.
import { crc32 } from 'node:zlib'
import { jetstreamManager, type StoredMsg } from '@nats-io/jetstream'
import { firstValueFrom } from 'rxjs'
import { expect, it } from 'vitest'
import { text } from '../../../src/index.js'
import { scanLog } from '../../../src/rxjs.js'
import { openWriter } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'

const nats = oneServer()

async function messagesOf(stream: string): Promise<StoredMsg[]> {
  const { streams } = await jetstreamManager(nats.nc)
  const { state } = await streams.info(stream)
  const messages: StoredMsg[] = []
  for (let seq = state.first_seq; seq <= state.last_seq; seq++) {
    const message = await streams.getMessage(stream, { seq })
    if (message !== null) messages.push(message)
  }
  return messages
}

it('stores the entries, the hold and the snapshot as the reference specifies', async () => {
  const wal = await openWriter(nats.nc, 'sales')
  await wal.append('tea')
  const state = 'x'.repeat(300_000)
  await firstValueFrom(scanLog(wal, 'all.v', { initial: () => '', evolve: () => state, encoding: text() }))
  await wal.close()

  const messages = await messagesOf('WAL_sales')
  const lastFrame = (kind: string) =>
    Buffer.from(messages.findLast(({ subject }) => subject.startsWith(`wal.sales.${kind}@`))!.data)
  const control = JSON.parse(lastFrame('ctl').subarray(64).toString())
  expect(control).toMatchObject({ encoding: text().name, firstIndex: 1, end: { nextIndex: 2 }, torn: [] })
  expect(lastFrame('ctl').toString('latin1', 0, 6)).toBe('WALF\x01\x02')

  const [{ counter, id }] = control.epochs
  const frame = lastFrame('log')
  expect(frame.toString('latin1', 0, 8)).toBe('WALF\x01\x01\0\0')
  expect(frame.toString('hex', 8, 16)).toBe(id)
  const offset = frame.length + 100 + messages.find(({ subject }) => subject.includes('.log@'))!.subject.length
  expect([frame.readDoubleLE(16), frame.readDoubleLE(24), frame.readUInt32LE(32)]).toEqual([offset, 1, 1])
  expect(frame.readUInt32LE(56)).toBe(crc32(frame.subarray(64)))
  expect(frame.readUInt32LE(60)).toBe((crc32(frame.subarray(0, 60)) ^ crc32(Buffer.from(control.logId, 'hex'))) >>> 0)
  expect([frame.readUInt32LE(64), frame.subarray(64 + 28).toString()]).toEqual([3, 'tea'])

  const [hold] = await messagesOf('KV_WALC_sales')
  expect(hold!.subject).toBe('$KV.WALC_sales.walrus=view=all=v')
  expect(hold!.json()).toMatchObject({ logId: control.logId, index: 1, epochCounter: counter, epochId: id })

  const parts = (await messagesOf('KV_WALS_sales')).slice(-2)
  const key = /^\$KV\.WALS_sales\.all=v\.0{15}1-\d{14}=snapshot\.2\.(\d)$/
  expect(parts.map(({ subject }) => key.exec(subject)?.[1])).toEqual(['0', '1'])
  const file = Buffer.concat(parts.map(({ data }) => data))
  expect(file.toString('latin1', 0, 8)).toBe('WALRUSSN')
  expect(file.subarray(20 + file.readUInt32LE(16)).toString()).toBe(state)
})
