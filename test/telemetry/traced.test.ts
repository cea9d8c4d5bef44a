import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import { context, SpanKind, SpanStatusCode, trace } from '@opentelemetry/api'
import { AsyncLocalStorageContextManager } from '@opentelemetry/context-async-hooks'
import {
  BasicTracerProvider,
  InMemorySpanExporter,
  type ReadableSpan,
  SimpleSpanProcessor,
} from '@opentelemetry/sdk-trace-base'
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, it } from 'vitest'
import { followWal, json, type Wal } from '../../src/index.js'
import { traced } from '../../src/telemetry/opentelemetry.js'
import { openLog } from '../helpers/open-log.js'
import { tempDirectory } from '../helpers/temp-directory.js'

const exporter = new InMemorySpanExporter()
const provider = new BasicTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] })
const tracer = provider.getTracer('test')
const manager = new AsyncLocalStorageContextManager()
beforeAll(() => context.setGlobalContextManager(manager.enable()))
afterAll(() => context.disable())

let directory: string
let wal: Wal<unknown>
beforeEach(async () => {
  directory = tempDirectory('traced')
  wal = await openLog(directory, { encoding: json() })
  exporter.reset()
})
afterEach(async () => {
  await wal.close()
  await rm(directory, { recursive: true })
})

const spans = (name: string) => exporter.getFinishedSpans().filter(span => span.name === name)
const idOf = (span: ReadableSpan) => span.spanContext().spanId
const turn = () => new Promise(setImmediate)

describe('traced()', () => {
  it('creates append, commit and process spans in one trace', async () => {
    const log = traced(wal, { tracer, traceparent: true })
    const request = tracer.startSpan('request')
    await context.with(trace.setSpan(context.active(), request), () => log.append({ order: 1 }))
    request.end()
    await turn()
    const within: (string | undefined)[] = []
    await log.consumer('mailer').run(
      () => {
        within.push(trace.getActiveSpan()?.spanContext().traceId)
      },
      { signal: AbortSignal.timeout(300) },
    )
    const [append, commit, process] = ['walrus append', 'walrus commit', 'walrus process'].map(name => spans(name)[0]!)
    expect(append).toMatchObject({
      kind: SpanKind.PRODUCER,
      parentSpanContext: { spanId: request.spanContext().spanId },
    })
    expect(append!.attributes).toMatchObject({
      'walrus.log': wal.directory,
      'walrus.first_index': 1,
      'walrus.last_index': 1,
    })
    expect(commit).toMatchObject({ parentSpanContext: { spanId: idOf(append!) } })
    expect(commit!.attributes).toMatchObject({ 'walrus.first_index': 1, 'walrus.bytes': expect.any(Number) })
    expect(process).toMatchObject({
      kind: SpanKind.CONSUMER,
      parentSpanContext: { spanId: idOf(append!), isRemote: true },
    })
    expect(process!.attributes).toMatchObject({ 'walrus.consumer': 'mailer', 'walrus.entries': 1 })
    expect(within).toEqual([request.spanContext().traceId])
    expect((await wal.get(1)).headers?.['traceparent']).toBe(`00-${request.spanContext().traceId}-${idOf(append!)}-01`)
  })

  it('stores traceparent only when enabled and never overwrites it', async () => {
    await traced(wal, { tracer }).append({ n: 1 }, { headers: { type: 'a' } })
    const own = `00-${'ab'.repeat(16)}-${'cd'.repeat(8)}-01`
    const log = traced(wal, { tracer, traceparent: true })
    await log.append({ n: 2 }, { headers: { traceparent: own } })
    await log.appendEntries([{ data: { n: 3 } }, { data: { n: 4 }, headers: { type: 'b' } }])
    await log.appendBatch([{ n: 5 }])
    const transaction = log.transaction()
    await tracer.startActiveSpan('work', async span => {
      transaction.append({ n: 6 })
      await transaction.commit()
      span.end()
    })
    const headers = (await wal.getRange(1, 6)).map(entry => entry.headers)
    expect(headers[0]).toEqual({ type: 'a' })
    expect(headers[1]).toEqual({ traceparent: own })
    expect(headers[2]).toEqual({ traceparent: expect.stringMatching(/^00-/) })
    expect(headers[3]).toEqual({ type: 'b', traceparent: headers[2]!['traceparent'] })
    expect(headers[4]).toHaveProperty('traceparent')
    expect(headers[5]!['traceparent']).toContain(idOf(spans('work')[0]!))
    expect(spans('walrus append')).toHaveLength(5)
  })

  it('links the appends of a group commit or consumer chunk', async () => {
    const log = traced(wal, { tracer, traceparent: true })
    await Promise.all([log.append({ n: 1 }), log.append({ n: 2 }), log.append({ n: 3 })])
    const index = log.submit({ n: 4 })
    await log.waitForCommit(index)
    await turn()
    expect(spans('walrus append')).toHaveLength(4)
    const shared = spans('walrus commit').flatMap(({ links, parentSpanContext }) => [
      parentSpanContext!.spanId,
      ...links.map(link => link.context.spanId),
    ])
    expect(shared.sort()).toEqual(spans('walrus append').map(idOf).sort())
    const follower = await followWal(directory, { encoding: json() })
    const reader = traced(follower, { tracer })
    await reader.consumer('view', { directory: join(directory, 'views') }).run(() => undefined, {
      signal: AbortSignal.timeout(300),
    })
    const [process] = spans('walrus process')
    expect(process!.links.map(link => link.context.spanId).sort()).toEqual(spans('walrus append').map(idOf).sort())
    await follower.close()
  })

  it('records errors on spans', async () => {
    const log = traced(wal, { tracer })
    await expect(log.append({ n: 1 }, { expectedLastIndex: 7 })).rejects.toThrow()
    expect(() => log.submit(new Map() as never)).toThrow()
    await log.append({ n: 1 })
    const failing = log.consumer('mailer').run(() => {
      throw new Error('no mail today')
    })
    await expect(failing).rejects.toThrow()
    await turn()
    const failed = exporter.getFinishedSpans().filter(({ status }) => status.code === SpanStatusCode.ERROR)
    expect(failed.map(({ name }) => name)).toEqual(expect.arrayContaining(['walrus append', 'walrus process']))
    expect(failed).toHaveLength(3)
    expect(failed.at(-1)!.events[0]).toMatchObject({ name: 'exception' })
  })

  it('delegates other members and rejects invalid arguments', async () => {
    const log = traced(wal, { tracer })
    expect(log.directory).toBe(wal.directory)
    await log.append({ n: 1 })
    expect(log.lastIndex).toBe(1)
    expect(await log.get(1)).toMatchObject({ data: { n: 1 } })
    expect(log.status).toBe('open')
    let committed = 0
    log.on('commit', () => committed++)
    await log.append({ n: 2 })
    await turn()
    expect(committed).toBe(1)
    expect(() => traced(wal, {} as never)).toThrow(/tracer/)
    expect(() => traced({} as never, { tracer })).toThrow(TypeError)
  })
})
