import { Kvm } from '@nats-io/kv'
import { expect, it } from 'vitest'
import { emptyState, encodeControl, startEpoch } from '../../../src/extensions/jetstream/control.js'
import { FrameWriter, KIND_ENTRIES, parseFrame } from '../../../src/extensions/jetstream/frame.js'
import { logStreamConfig, openFollower, openWriter, patientRequest, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { walError } from '../../helpers/waiting.js'

const nats = oneServer()

/** Creates a log that consists of one control record with valid checksums. */
async function logWith(change: object): Promise<string> {
  const name = uniqueName()
  await patientRequest(nats.nc, `$JS.API.STREAM.CREATE.WAL_${name}`, JSON.stringify(logStreamConfig(name)))
  const writer = { id: '0'.repeat(16), description: '', maxInFlight: 8, claimedAt: 0 }
  const record = { ...emptyState('text', 1).control, epochs: startEpoch([], 1), writer, ...change }
  const [message] = encodeControl(record, { messageBytes: 4096, minMessages: 0, previousSeq: 0 })
  await patientRequest(nats.nc, `wal.${name}.ctl`, message!)
  return name
}

it('opens a valid control record', async () => {
  expect(await (await openWriter(nats.nc, await logWith({}))).append('a')).toBe(1)
})

it.each([
  { logId: '../other' },
  { firstIndex: '1' },
  { firstSeq: 100 },
  { fenceSeq: 100 },
  { epochs: [] },
  { previousEdit: { seq: 1, writerId: '' } },
  { edit: { index: 0, deleted: [], changed: [{ id: 'p', sequence: 'x' }] } },
])('rejects a control record with %j', async change => {
  const name = await logWith(change)
  await walError(openWriter(nats.nc, name), 'WAL_CORRUPT')
  await walError(openFollower(nats.nc, name), 'WAL_CORRUPT')
})

it('rejects a frame whose numbers do not match its entries', () => {
  const parse = (change: object) => {
    const writer = new FrameWriter(256, 0)
    writer.addEntry({ index: 1, term: 0, timestamp: 0, flags: 0 } as never, Buffer.alloc(100))
    const header = { kind: KIND_ENTRIES, part: 0, hasMore: false, epochId: '0'.repeat(16), revision: 1, offset: 0 }
    const data = writer.seal({ ...header, firstIndex: 1, count: 1, maxTimestamp: 0, lastTerm: 0, ...change })
    return parseFrame({ seq: 1, data }, 0)
  }
  expect(parse({})).toBeDefined()
  for (const change of [{ count: 0 }, { count: 2 }, { count: 1000 }, { firstIndex: 0.5 }, { offset: Number.NaN }])
    expect(parse(change)).toBeUndefined()
})

it('ignores a key that is not a consumer name, and refuses an invalid position', async () => {
  const name = uniqueName()
  const wal = await openWriter(nats.nc, name)
  await wal.consumer('a').checkpoint(await wal.append('x'))
  await wal.close()
  const bucket = await new Kvm(nats.nc).open(`WALC_${name}`)
  const valid = (await bucket.get('a'))!.json<object>()
  await bucket.put('==/other', JSON.stringify(valid))
  await bucket.put('a', JSON.stringify({ ...valid, index: -1 }))
  const reopened = await openWriter(nats.nc, name)
  expect(reopened.consumers().map(({ name }) => name)).toEqual(['a'])
  await walError((async () => reopened.consumer('a').run(() => {}))(), 'WAL_CORRUPT')
})
