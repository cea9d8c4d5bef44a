import { once } from 'node:events'
import { Transform, Writable } from 'node:stream'
import { text as readBody } from 'node:stream/consumers'
import { pipeline } from 'node:stream/promises'
import { Worker } from 'node:worker_threads'
import { bufferTime, concatMap, filter, from, fromEvent, lastValueFrom, map, startWith } from 'rxjs'
import { expect, it, onTestFinished } from 'vitest'
import { forwardToHttp } from '../../src/extensions/http/index.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { type Entry, followWal, json, openWal, type Wal, type WalFollower } from '../../src/index.js'
import { consume } from '../../src/rxjs.js'
import { range } from '../helpers/consumers/logs.js'
import { serve } from '../helpers/http-server.js'
import { until } from '../helpers/waiting.js'

// A check against the misuse of checkpoint(index) or `from` must not refuse any of these programs.

interface Context {
  wal: Wal<number>
  follower: WalFollower<number>
  send(rows: readonly { data: number }[]): Promise<void>
  /** The same sink as `send`, over HTTP. */
  url: string
}
type Program = (context: Context) => Promise<unknown>

const toRow = ({ index, data }: Entry<number>) => ({ id: index, data })

const ECHO = `
  const { parentPort } = require('node:worker_threads')
  parentPort.on('message', message => parentPort.postMessage(message))
`

const fromStart: Record<string, Program> = {
  async 'a loop'({ wal, send }) {
    const consumer = wal.consumer('sink')
    for await (const entry of consumer) {
      await send([entry])
      await consumer.checkpoint(entry.index)
    }
  },

  async 'a loop that collects batches'({ wal, send }) {
    const consumer = wal.consumer('sink')
    const batch: Entry<number>[] = []
    for await (const entry of consumer) {
      batch.push(entry)
      if (batch.length < 3) continue
      await send(batch.splice(0))
      await consumer.checkpoint(entry.index)
    }
  },

  'a pipeline with a Transform'({ wal, send }) {
    const consumer = wal.consumer('sink')
    const rows = new Transform({ objectMode: true, transform: (entry, _, done) => done(null, toRow(entry)) })
    const sink = new Writable({
      objectMode: true,
      write(row, _, done) {
        send([row])
          .then(() => consumer.checkpoint(row.id))
          .then(() => done(), done)
      },
    })
    return pipeline(consumer, rows, sink)
  },

  'RxJS with map() and bufferTime()'({ wal, send }) {
    const consumer = wal.consumer('sink')
    const writes = from(consumer).pipe(
      map(toRow),
      bufferTime(20),
      filter(rows => rows.length > 0),
      concatMap(rows => send(rows).then(() => consumer.checkpoint(rows.at(-1)!.id))),
    )
    return lastValueFrom(writes)
  },

  'a hold that replays each sealed segment'({ wal, send }) {
    const hold = wal.consumer('sink', { stallTimeoutMs: Infinity })
    async function sendSealed() {
      for (const { sealed, lastIndex } of wal.segments()) {
        if (!sealed || lastIndex <= hold.checkpointIndex) continue
        await send(await wal.replay({ from: hold.checkpointIndex + 1, to: lastIndex }).toArray())
        await hold.checkpoint(lastIndex)
      }
    }
    return lastValueFrom(fromEvent(wal, 'rotate').pipe(startWith(null), concatMap(sendSealed)))
  },

  async 'a loop that passes entries through a worker thread'({ wal, send }) {
    const consumer = wal.consumer('sink')
    const worker = new Worker(ECHO, { eval: true })
    onTestFinished(async () => void (await worker.terminate()))
    for await (const entry of consumer) {
      worker.postMessage(entry)
      const [copy] = await once(worker, 'message')
      await send([copy])
      await consumer.checkpoint(copy.index)
    }
  },
}

const fromEnd: Record<string, Program> = {
  'consume()': ({ wal, send }) => lastValueFrom(consume(wal, 'sink', send, { from: 'end' })),

  'forwardToHttp()': ({ wal, url }) => forwardToHttp(wal.consumer('sink', { from: 'end' }), { url }),

  async 'a webhook that awaits its start'({ wal, url }) {
    const consumer = wal.consumer('sink', { from: 'end' })
    await consumer.checkpoint()
    await forwardToHttp(consumer, { url })
  },

  "a follower's run()": ({ follower, send }) => follower.consumer('sink', { directory: '/own', from: 'end' }).run(send),
}

/** Starts the program between entries 3 and 4. Returns what it has sent when its checkpoint reaches entry 6. */
async function sentBy(program: Program): Promise<number[]> {
  const sent: number[] = []
  const send: Context['send'] = async rows => void sent.push(...rows.map(({ data }) => data))
  using server = await serve(async (request, response) => {
    const body = await readBody(request)
    sent.push(...body.trim().split('\n').map(Number))
    response.end()
  })

  const options = { fileSystem: new SimulatedFileSystem(), encoding: json<number>() }
  await using wal = await openWal('/log', options)
  await wal.appendBatch([1, 2, 3])
  await using follower = await followWal('/log', options)
  await follower.catchUp()

  const running = program({ wal, follower, send, url: server.url })
  const isDone = () => [...wal.consumers(), ...follower.consumers()].some(info => info.checkpointIndex === 6)
  const sealed = wal.appendBatch([4, 5, 6]).then(() => wal.rotate())
  await Promise.race([running, sealed.then(() => until(isDone))])
  expect(isDone()).toBe(true)
  return sent
}

it.each(Object.entries(fromStart))('%s sends and checkpoints every entry', async (_, program) => {
  expect(await sentBy(program)).toEqual(range(1, 6))
})

it.each(Object.entries(fromEnd))("%s from 'end' sends and checkpoints every later entry", async (_, program) => {
  expect(await sentBy(program)).toEqual(range(4, 6))
})
