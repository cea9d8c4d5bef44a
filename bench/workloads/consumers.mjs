// Consumers with many keys, slots or waiters. The baseline is the same build with few, so a ratio near 1 is the goal.
import assert from 'node:assert/strict'
import { pipeline } from 'node:stream/promises'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { payloads, rawJsonEncoding, serializedJson, times } from '../lib/data.mjs'

const ROUNDS_OF_KEYS = 3
const KEYS = 10_000
const BATCH = 100

/** A new consumer works off a reopened log. The first `deadKeys` keys fail, and are retried after a minute. */
const draining = ({ concurrency, deadKeys = 0 }) =>
  async function setUp({ walrus, directory, after }) {
    const writer = await walrus.openWal(directory, { encoding: rawJsonEncoding, sync: 'never' })
    for (let at = 0; at < ROUNDS_OF_KEYS * KEYS; at += BATCH)
      await writer.appendEntries(times(BATCH, i => ({ key: `key-${(at + i) % KEYS}`, data: serializedJson(at + i) })))
    await writer.close()

    const wal = await walrus.openWal(directory, { encoding: walrus.json() })
    after(() => wal.close())
    const expected = ROUNDS_OF_KEYS * (KEYS - deadKeys)

    return async () => {
      const consumer = wal.consumer('sender')
      const rounds = new Uint8Array(KEYS)
      let handled = 0
      async function send([{ index }]) {
        const key = (index - 1) % KEYS
        if (key < deadKeys) throw new Error('The endpoint is down')
        await nextTurn()
        assert.equal(index - 1, key + KEYS * rounds[key]++)
        if (++handled === expected) void consumer.stop()
      }

      await consumer.run(send, { concurrency, onError: (_, [{ index }]) => decide(index, deadKeys) })
      await consumer.close()
      await wal.deleteConsumer('sender')
      assert.equal(handled, expected)
      return handled
    }
  }

const decide = (index, deadKeys) => ((index - 1) % KEYS < deadKeys ? { retryAfterMs: 60_000 } : 'stop')

/** Each caller appends, and waits until a projection has its entry. The projection takes one entry at a time. */
const waiting = callers =>
  async function setUp({ walrus, directory, after }) {
    const wal = await walrus.openWal(directory, { encoding: walrus.json(), sync: 'never' })
    let projected = 0
    async function project([{ index }]) {
      await nextTurn()
      projected = index
    }
    const running = wal.consumer('view').run(project, { chunkMaxEntries: 1 })
    after(() => Promise.all([wal.close(), running]))

    async function call() {
      const index = await wal.append(1)
      await wal.waitForProcessed('view', index)
      assert.ok(projected >= index)
    }
    return async () => (await Promise.all(times(callers, call))).length
  }

/** Pipes NDJSON into a full log, where only the stored checkpoint of a projection frees space. */
async function importingBehindView({ walrus, directory, after }) {
  const retention = { maxBytes: 8 * 2 ** 20, deleteConsumed: true, holdForConsumers: ['view'] }
  const wal = await walrus.openWal(directory, { encoding: walrus.json(), retention })
  const view = { position: null, entries: 0 }
  function apply(entries) {
    if (view.position !== entries.previousPosition) return false
    view.position = entries.position
    view.entries += entries.length
    return true
  }
  const running = walrus.project(wal, 'view', { readPosition: () => view.position, apply })
  after(async () => {
    await wal.waitForProcessed('view', wal.lastIndex)
    assert.equal(view.entries, wal.lastIndex)
    await Promise.all([wal.close(), running])
  })

  const [lines, chunks] = [250, 400]
  const chunk = Buffer.from(times(lines, i => `${JSON.stringify(payloads.json(i))}\n`).join(''))
  return async () => {
    await pipeline(Array(chunks).fill(chunk), wal.writable({ input: 'lines' }))
    return lines * chunks
  }
}

export const consumers = [
  {
    name: 'import-behind-view',
    title: 'Import into a full 8 MiB log with a projection',
    unit: 'entries/s',
    contenders: { 'walrus-wal': importingBehindView },
  },
  {
    name: 'many-waiters',
    title: '500 callers in waitForProcessed(), against 10',
    unit: 'µs CPU',
    target: 1.5,
    warmUpMs: 1000,
    contenders: { 'walrus-wal': waiting(500), '10 callers': waiting(10) },
  },
  {
    name: 'dead-keys',
    title: 'Delivery beside 900 failing keys, against none',
    unit: 'µs CPU',
    target: 1.8,
    warmUpMs: 2000,
    contenders: {
      'walrus-wal': draining({ concurrency: 32, deadKeys: 900 }),
      'no failing key': draining({ concurrency: 32 }),
    },
  },
  {
    name: 'wide-drain',
    title: 'Delivery with a concurrency of 1,000, against 32',
    unit: 'µs CPU',
    target: 1.6,
    warmUpMs: 2000,
    contenders: { 'walrus-wal': draining({ concurrency: 1000 }), 'concurrency 32': draining({ concurrency: 32 }) },
  },
]
