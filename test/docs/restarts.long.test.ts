// The samples whose purpose shows only when a client reconnects, or the log changes owners.
import { expect, it } from 'vitest'
import { CAN_SHARE } from '../helpers/platform.js'
import { runNode } from '../helpers/process.js'
import { sample, writeProgram } from '../helpers/samples/programs.js'

async function outputOf(program: string): Promise<unknown> {
  const { ended, output } = await runNode(['main.mjs'], { cwd: writeProgram(program), timeoutMs: 100_000 })
  expect(ended, output).toBe(0)
  return JSON.parse(output)
}

it.each(['openWal', ...(CAN_SHARE ? ['shareWal'] : [])])(
  'resumes the feed of the last entries with %s()',
  async open => {
    const received = await outputOf(`
    import { once } from 'node:events'
    import { createServer } from 'node:http'
    import { json, openWal } from 'walrus-wal'
    import { sendEvents } from 'walrus-wal/http'
    import { shareWal } from 'walrus-wal/shared'

    let wal = await ${open}('log', { encoding: json() })
    const stopping = new AbortController()
    ${sample('guides/feeds.md', 'function sendRecent')}
    const server = createServer(sendRecent)
    await once(server.listen(0, '127.0.0.1'), 'listening')

    /** Connects, appends one entry, and reads up to it. */
    async function visit(id) {
      const headers = id ? { 'last-event-id': id } : {}
      const response = await fetch('http://127.0.0.1:' + server.address().port, { headers })
      const last = await wal.append('live')
      let text = ''
      const ids = () => Array.from(text.matchAll(/^id: (.+)\\n\\n/gm), ([, id]) => id)
      for await (const chunk of response.body.pipeThrough(new TextDecoderStream())) {
        text += chunk
        if (parseInt(ids().at(-1)) === last) break
      }
      return ids()
    }

    const ofEmptyLog = await visit()
    await wal.appendBatch(Array(49).fill('stored'))
    const first = await visit()
    await wal.close()
    wal = await ${open}('log', { encoding: json() })
    await wal.appendBatch(Array(30).fill('missed'))
    const resumed = await visit(first.at(-1))
    console.log(JSON.stringify([ofEmptyLog, first, resumed].map(ids => [parseInt(ids[0]), ids.length])))
    process.exit()`)
    expect(received).toEqual([
      [1, 1],
      [31, 21],
      [52, 31],
    ])
  },
)

it.runIf(CAN_SHARE)('sends no mail twice if the owner closes during a chunk', async () => {
  const options = /shareWal\('[^']+', (.*?\n\})\)/s.exec(
    sample('guides/several-processes.md', "consumer('mailer')"),
  )![1]!
  const sent = await outputOf(`
    import { EventEmitter, once } from 'node:events'
    import { setTimeout as sleep } from 'node:timers/promises'
    import { json } from 'walrus-wal'
    import { shareWal } from 'walrus-wal/shared'

    const mails = new EventEmitter()
    const sent = []
    async function send(count) {
      mails.emit('sending')
      await sleep(50)
      sent.push(count)
    }
    const options = { timeoutMs: 100_000, ...${options.replace('console.log(', 'send(')} }
    const [owner, next] = [await shareWal('log', options), await shareWal('log', options)]
    const appended = next.appendBatch(Array(100).fill({ type: 'placed' }))
    await once(mails, 'sending')
    await owner.close()
    await next.waitForProcessed('mailer', (await appended).lastIndex)
    await next.close()
    console.log(JSON.stringify(sent))`)
  expect(sent).toEqual([100])
})

it('resends the entries since a time, and keeps the backlog before it', async () => {
  const checkpoints = await outputOf(`
    import { json, openWal } from 'walrus-wal'
    ${sample('guides/consumers.md', 'function resendSince')}

    let wal = await openWal('log', { encoding: json() })
    await wal.appendEntries(Array.from({ length: 10 }, (_, i) => ({ data: i, timestamp: 1000 * (i + 1) })))
    for (const [name, processed, since] of [['ahead', 9, 6000], ['behind', 2, 6000], ['later', 4, 11_000]]) {
      const consumer = wal.consumer(name)
      await consumer.checkpoint(processed)
      await resendSince(wal, consumer, since)
    }
    await wal.close()

    wal = await openWal('log', { encoding: json() })
    console.log(JSON.stringify(wal.consumers().map(({ checkpointIndex }) => checkpointIndex)))
    await wal.close()
  `)
  expect(checkpoints).toEqual([5, 2, 4])
})
