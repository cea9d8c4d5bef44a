import { describe, expect, it } from 'vitest'
import { Gate, intercept } from '../../helpers/jetstream/connections.js'
import { eventually, openWriter, startNodes, storedData } from '../../helpers/jetstream/logs.js'

const serverOptions = { maxPayload: '1MB' }
/** Each entry takes a message. */
const batch = [...'abcd'].map(letter => letter.repeat(500_000))
const initials = (entries: string[]) => entries.map(data => data[0]).join('')

describe.each([1, 3])('a batch of several messages on %i servers', count => {
  /** Starts the batch, and holds it up after two messages. */
  async function startBatch() {
    const { nc } = (await startNodes(count, serverOptions))[0]!
    const gate = new Gate()
    gate.isClosed = true
    const writes = { sent: 0 }
    const connection = intercept(nc, async (subject, send) => {
      if (subject.includes('.log@') && ++writes.sent > 2) await gate.pass()
      return send()
    })
    const wal = await openWriter(connection, 'log', { requestTimeoutMs: 30_000 })
    const result = wal.appendBatch(batch).catch(error => error)
    await eventually(() => gate.waiting)
    return { nc, gate, writes, result }
  }

  it('is sent one message at a time, so that pings do not wait behind it', async () => {
    const { nc, gate, writes, result } = await startBatch()
    expect([await storedData(nc, 'log'), writes.sent]).toEqual([[], 3])
    gate.open()
    expect(await result).toMatchObject({ count: 4 })
    expect(initials(await storedData(nc, 'log'))).toBe('abcd')
  })

  it('is fenced by a takeover between two messages', async () => {
    const { nc, gate, result } = await startBatch()
    const successor = await openWriter(nc, 'log')
    gate.open()
    expect(await result).toMatchObject({ code: 'WAL_FAILED', fenced: true })
    await successor.append('x')
    expect(initials(await storedData(nc, 'log'))).toBe('x')
  })
})
