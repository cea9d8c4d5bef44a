// A sink with a fixed cost per call, without any timing: the same number of entries arrives during each of its calls.
import { lastValueFrom } from 'rxjs'
import { expect, vi } from 'vitest'
import { forwardToHttp } from '../../../src/extensions/http/index.js'
import { type AppendableWal, project, type ReadableWal } from '../../../src/index.js'
import { consume } from '../../../src/streams/rxjs/consume.js'
import { serve } from '../http-server.js'

type Call = (payloads: readonly string[]) => Promise<void>
/** Delivers a log to `call` until `signal` aborts. */
type Sink = (
  log: ReadableWal<string>,
  call: Call,
  options: { signal: AbortSignal; directory?: string },
) => Promise<unknown>

const payloadsOf = (entries: readonly { data: string }[]) => entries.map(({ data }) => data)

export const SINKS: Record<string, Sink> = {
  'run()': (log, call, { signal, ...options }) =>
    log.consumer('sink', options).run(entries => call(payloadsOf(entries)), { signal }),

  'consume()': (log, call, options) =>
    lastValueFrom(
      consume(log, 'sink', entries => call(payloadsOf(entries)), options),
      { defaultValue: undefined },
    ),

  'project()'(log, call, options) {
    let position: string | null = null
    return project(log, 'sink', {
      ...options,
      readPosition: () => position,
      async apply(entries) {
        if (entries.previousPosition !== position) return false
        await call(payloadsOf(entries))
        position = entries.position
        return true
      },
    })
  },

  async 'forwardToHttp()'(log, call, { signal, ...options }) {
    using server = await serve(async (request, response) => {
      const body = Buffer.concat(await request.toArray()).toString()
      await call(body.trimEnd().split('\n'))
      response.end()
    })
    await forwardToHttp(log.consumer('sink', options), { url: server.url, batch: 'ndjson', signal })
  },
}

/** Appends entries of 2 kB, ten to a commit. Each starts with its number. */
export class SteadySource {
  count = 0

  async append(wal: Pick<AppendableWal<string>, 'append'>, count: number, bytes = 2000): Promise<void> {
    for (; count > 0; count -= 10)
      await Promise.all(Array.from({ length: 10 }, () => wal.append(`${++this.count}`.padEnd(bytes, 'x'))))
  }
}

/** 400 kB, which is more than a cursor delivers by itself on any backend. */
const INFLOW = 200
export const BACKLOG = 1500
const MAX_CALLS = 20

interface Setup {
  source: SteadySource
  writer: Pick<AppendableWal<string>, 'append'>
  reader: ReadableWal<string>
  /** For the checkpoint. */
  directory?: string
}

/** Expects that the sink gets every entry in order, and soon has all that were there at the start of a call. */
export async function expectToCatchUp(sink: Sink, { source, writer, reader, ...options }: Setup): Promise<void> {
  const stopping = new AbortController()
  const received: number[] = []
  const callBytes: number[] = []
  let backlog = Infinity

  async function call(payloads: readonly string[]): Promise<void> {
    for (const payload of payloads) received.push(Number(/\d+/.exec(payload)![0]))
    callBytes.push(payloads.join('').length)
    backlog = source.count - received.length
    if (backlog === 0 || callBytes.length === MAX_CALLS) return stopping.abort()
    await source.append(writer, INFLOW)
    await vi.waitUntil(() => reader.get(source.count).catch(() => undefined), { timeout: 60_000, interval: 1 })
  }
  await sink(reader, call, { ...options, signal: stopping.signal })

  expect(backlog).toBe(0)
  expect(received).toEqual(Array.from(received, (_, i) => i + 1))
  expect(Math.max(...callBytes)).toBeLessThanOrEqual(2 ** 20)
}
