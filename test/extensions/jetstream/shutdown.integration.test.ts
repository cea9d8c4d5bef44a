import { finished } from 'node:stream/promises'
import { transformSync } from 'rolldown/utils'
import { describe, expect, it } from 'vitest'
import type { Wal } from '../../../src/common/types/log.js'
import { intercept, STREAM_FULL } from '../../helpers/jetstream/connections.js'
import { openFollower, openWriter, storedData, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { sample } from '../../helpers/samples/programs.js'
import { until, walError } from '../../helpers/waiting.js'

const nats = oneServer()

describe('a stream that ends after close() has discarded', () => {
  it('its entries at the quota fails', async () => {
    const wal = await openWriter(nats.nc, uniqueName(), { maxBytes: 200_000 })
    const sink = wal.writable()
    for (let n = 0; n < 30; n++) sink.write('x'.repeat(10_000))
    await until(() => wal.status === 'paused')
    await Promise.all([wal.close(), walError(finished(sink.end()), 'WAL_NO_SPACE')])
  })

  it("its producer's sequence fails", async () => {
    let isFull = false
    const connection = intercept(nats.nc, async (subject, send) =>
      isFull && /^wal\.[^.]+\.ctl/.test(subject) ? STREAM_FULL : send(),
    )
    const wal = await openWriter(connection, uniqueName())
    isFull = true
    const sink = wal.writable({ input: 'batch' })
    sink.write({ entries: [], producer: { id: 'source', sequence: 1 } })
    await until(() => wal.status === 'paused')
    await Promise.all([wal.close(), walError(finished(sink.end()), 'WAL_NO_SPACE')])
  })
})

describe("the deployment guide's waitUntilStored()", () => {
  const source = sample('operations/deployment.md', 'waitUntilStored').split('export ')[1]!
  const waitUntilStored: (wal: Wal<string>) => Promise<void> = new Function(
    `return ${transformSync('sample.ts', source).code}`,
  )()

  it('resolves once the entries are stored', async () => {
    const name = uniqueName()
    const wal = await openWriter(nats.nc, name)
    wal.submit('entry')
    await waitUntilStored(wal)
    expect([wal.committedIndex, await storedData(nats.nc, name)]).toEqual([1, ['entry']])
  })

  it('rejects before and after the log has failed', async () => {
    const name = uniqueName()
    const overtaken = intercept(nats.nc, (subject, send) =>
      subject.startsWith(`wal.${name}.log`) ? openWriter(nats.nc, name).then(send) : send(),
    )
    const wal = await openWriter(overtaken, name)
    wal.submit('lost')
    await walError(waitUntilStored(wal), 'WAL_FAILED')
    await expect(waitUntilStored(wal)).rejects.toThrow('the log is failed')
  })
})

it.each([{}, { key: 'a' }, { keyPrefix: 'a' }])(
  'closing a follower fails only the tail of %j that is behind',
  async selection => {
    const name = uniqueName()
    const wal = await openWriter(nats.nc, name)
    for (const key of ['a', 'b']) await wal.append('entry', { key })
    const follower = await openFollower(nats.nc, name)
    const [current, behind] = [follower.tail(selection), follower.tail(selection)]
    const reading = current.toArray()
    await until(() => current.caughtUp)
    await follower.close()
    await Promise.all([reading, walError(behind.toArray(), 'WAL_CLOSED')])
  },
)
