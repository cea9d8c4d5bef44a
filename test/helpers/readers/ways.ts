// Each way to read a log, behind one signature.
import { basename } from 'node:path'
import type { Readable } from 'node:stream'
import { type Entry, project, type ReadableWal } from '../../../src/index.js'
import { observe } from '../../../src/rxjs.js'

export interface Request {
  live: boolean
  from: 'start' | 'end' | number | { timestamp: number }
  to?: number
  key?: string
  keyPrefix?: string
  chunkMaxEntries?: number
  signal?: AbortSignal
}

/** What every way delivers, also one that writes JSON. */
export type Delivered<T> = Pick<Entry<T>, 'index' | 'data'>

export interface Receiver<T> {
  /** Delays the first read, if the way has a call that is separate from it. */
  ready?: Promise<unknown> | undefined
  /** Delays the next read, if the way has backpressure. */
  take(entries: readonly Delivered<T>[]): unknown
  /** Reports a later moment that counts as the call. */
  calledAgain?(): void
}

/** Calls the log synchronously, and settles when the read has ended. */
export type Way = <T>(log: ReadableWal<T>, request: Request, receiver: Receiver<T>) => Promise<void>

async function drain<T>(source: AsyncIterable<Delivered<T> | readonly Delivered<T>[]>, { ready, take }: Receiver<T>) {
  if (ready) await ready
  for await (const item of source) await take('index' in item ? [item] : item)
}

/** A stream can fail before its loop begins, which then reports the error. */
const quiet = (stream: Readable) => stream.on('error', () => {})

/** A chunk of an export or a feed has whole lines. */
async function* parseLines(stream: Readable) {
  for await (const chunk of stream) yield (String(chunk).match(/\{"index"[^\n]*/g) ?? []).map(line => JSON.parse(line))
}

const iterate = <T>(log: ReadableWal<T>, { live, ...options }: Request) =>
  live ? log.tail(options) : log.replay(options)

export const WAYS = {
  iterator: (log, request, receiver) => drain(iterate(log, request), receiver),
  chunks: (log, request, receiver) => drain(iterate(log, request).chunks(), receiver),
  reverse: (log, { live: _, ...options }, receiver) => drain(log.replay({ ...options, reverse: true }), receiver),
  readable: (log, request, receiver) => drain(quiet(log.readable(request)), receiver),
  ndjson: (log, request, receiver) => drain(parseLines(quiet(log.readable({ ...request, as: 'ndjson' }))), receiver),
  sse: (log, request, receiver) => drain(parseLines(quiet(log.readable({ ...request, as: 'sse' }))), receiver),
  observe: (log, request, { take }) => observe(log, request).forEach(entry => void take([entry])),
} satisfies Record<string, Way>

/** A new consumer with its checkpoint in `directory` or else in the log. It takes a live request without `key` and `to`. */
export function newConsumer(name: string, directory: string | undefined): Way {
  return async (log, { live: _, signal, chunkMaxEntries, ...options }, { take }) => {
    const consumer = log.consumer(name, { ...options, directory })
    await consumer
      .run(async entries => void (await take(entries)), { signal, chunkMaxEntries })
      .finally(() => consumer.close())
  }
}

/** An empty view with its checkpoint in `directory`. It takes a consumer's request from 'start'. */
export function viewIn(directory: string): Way {
  return (log, { live: _, ...options }, { take, calledAgain }) => {
    let position: string | null = null
    return project(log, basename(directory), {
      ...options,
      from: 'start',
      directory,
      readPosition() {
        if (position === null) calledAgain?.()
        return position
      },
      async apply(entries) {
        if (entries.previousPosition !== position) return false
        position = entries.position
        await take(entries)
        return true
      },
    })
  }
}

export type WayName = keyof typeof WAYS
export const WAY_NAMES = Object.keys(WAYS) as WayName[]
