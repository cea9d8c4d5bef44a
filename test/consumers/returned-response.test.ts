import { from, lastValueFrom, mergeMap, takeWhile } from 'rxjs'
import { expect, it } from 'vitest'
import type { RunOptions } from '../../src/index.js'
import { consume } from '../../src/rxjs.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { serve } from '../helpers/http-server.js'
import { closeAfterEach, openLog } from '../helpers/open-log.js'
import { range } from './helpers.js'

const track = closeAfterEach()
const answer = async (status: number) => new Response(null, { status })
const WARNING = { level: 'warn', consumer: 'sink', message: 'a handler returned a Response with a server error' }

async function setup() {
  const { logger, lines } = fakeLogger()
  const wal = track(await openLog(undefined, { logger }))
  await wal.appendBatch(range(1, 40).map(String))

  async function deliverAll(handler: () => Promise<unknown>, options?: RunOptions<string>): Promise<void> {
    await using consumer = wal.consumer('sink')
    await Promise.race([consumer.run(handler, options), consumer.waitForCaughtUp()])
    expect(consumer.checkpointIndex).toBe(wal.lastIndex)
  }
  return { wal, deliverAll, warnings: () => lines.filter(({ level }) => level === 'warn') }
}

it('warns of a fetch() that answers 503, without its URL', async () => {
  const { deliverAll, warnings } = await setup()
  using sink = await serve((_request, response) => response.writeHead(503).end())
  await deliverAll(() => fetch(`${sink.url}?token=secret`))
  expect(warnings()).toMatchObject([{ ...WARNING, status: 503, firstIndex: 1, lastIndex: 40 }])
  expect(JSON.stringify(warnings())).not.toContain('secret')
})

it.each<[string, () => Promise<unknown>]>([
  ['among one Response for each entry', () => Promise.all(range(1, 40).map(n => answer(n === 20 ? 500 : 200)))],
  ['in a nested array', async () => [[await answer(500)]]],
  ['from another implementation of fetch()', async () => ({ [Symbol.toStringTag]: 'Response', status: 500 })],
])('warns of a server error %s', async (_, handler) => {
  const { deliverAll, warnings } = await setup()
  await deliverAll(handler)
  expect(warnings()).toMatchObject([{ ...WARNING, status: 500 }])
})

it.each([{}, { concurrency: 4 }])('warns once for each run with %j', async options => {
  const { wal, deliverAll, warnings } = await setup()
  await deliverAll(() => answer(500), { ...options, chunkMaxEntries: 1 })
  await wal.append('later')
  await deliverAll(() => answer(500), options)
  expect(warnings()).toMatchObject([{ firstIndex: 1 }, { firstIndex: 41 }])
})

it.each([
  ['resolves to', () => answer(502)],
  ['emits', () => from([200, 502, 200]).pipe(mergeMap(answer))],
])('warns once if a handler of consume() %s a server error', async (_, handler) => {
  const { wal, warnings } = await setup()
  const progress = consume(wal, 'sink', handler, { chunkMaxEntries: 10 })
  await lastValueFrom(progress.pipe(takeWhile(({ lagEntries }) => lagEntries > 0, true)))
  expect(warnings()).toMatchObject([{ ...WARNING, status: 502 }])
})

it.each<[string, () => Promise<unknown>]>([
  ['statuses below 500', () => Promise.all([200, 304, 404, 409, 422, 499].map(answer))],
  ['the results of allSettled()', () => Promise.allSettled([answer(500)])],
  ['data with a status', async () => [{ ok: false, status: 500 }]],
])('moves on without a warning after %s', async (_, handler) => {
  const { deliverAll, warnings } = await setup()
  await deliverAll(handler, { onError: 'retry' })
  expect(warnings()).toEqual([])
})

it('still refuses work that follows a server error in an array', async () => {
  const { deliverAll, warnings } = await setup()
  await expect(deliverAll(async () => [await answer(500), answer(200)])).rejects.toThrow('an array with a promise')
  expect(warnings()).toMatchObject([{ message: 'consumer stopped' }])
})
