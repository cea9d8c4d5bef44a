import type { Readable } from 'node:stream'
import { expect, it } from 'vitest'
import { openFollower, openWriter, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { walError } from '../../helpers/waiting.js'

const nats = oneServer()

/** Reads a live feed until it has emitted `count` events. */
async function take(feed: Readable, count: number) {
  let text = ''
  for await (const chunk of feed) {
    text += chunk
    const events = [...text.matchAll(/^data: (.+)\nid: (.+)\n\n/gm)]
    if (events.length >= count) return events.map(event => ({ id: event[2]!, data: JSON.parse(event[1]!).data }))
  }
  throw new Error(`The feed ended after: ${text}`)
}

it('a live feed resumes exactly on the next writer and on a follower, and rejects an id of another log', async () => {
  const name = uniqueName()
  const first = await openWriter(nats.nc, name)
  for (const data of ['a1', 'b1', 'a2']) await first.append(data, { key: data[0]! })
  const lastEventId = (await take(first.readable({ key: 'a', as: 'sse' }), 2))[0]!.id

  const second = await openWriter(nats.nc, name)
  const logs = [second, await openFollower(nats.nc, name)]
  const resumed = logs.map(log => take(log.readable({ key: 'a', as: 'sse', lastEventId }), 2))
  for (const data of ['b2', 'a3']) await second.append(data, { key: data[0]! })
  const [fromWriter, fromFollower] = await Promise.all(resumed)
  expect(fromWriter!.map(({ data }) => data)).toEqual(['a2', 'a3'])
  expect(fromFollower).toEqual(fromWriter)

  const other = await openWriter(nats.nc, uniqueName())
  await other.appendBatch(['1', '2'])
  await walError(take(other.readable({ as: 'sse', lastEventId }), 1), 'WAL_TRUNCATED')
})
