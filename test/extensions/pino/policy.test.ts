// Which lines the transport moves or skips, and what an exit sends. test/system/simulation/pino combines these situations.
import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { range } from '../../system/contract/fixture.js'
import { Random } from '../../system/simulation/random.js'
import { type Received, startSink } from '../http/sink.js'
import { numbersOf } from './app.js'
import { openTransport, sortedNumbersOf, until } from './in-process.js'

const refusing =
  (isBad: (n: number) => boolean, status = 400) =>
  ({ lines }: Received) =>
    numbersOf(lines).some(isBad) ? status : 204

it('lets a headers function read the lines, which all have one destination', async () => {
  const sink = await startSink()
  const transport = await openTransport({ url: sink.url, headers: ([line]) => ({ 'first-line': line!.data }) })
  await transport.log(1, 3)
  await until(() => sink.stored.length === 3 || transport.reports.length > 0)
  expect(transport.reports).toEqual([])
})

describe('a refused line', () => {
  it.each([400, 403, 413, 422])('keeps every line while the sink refuses everything with %i', async status => {
    const sink = await startSink(() => status)
    const transport = await openTransport({ url: sink.url })
    await transport.log(1, 20)
    await until(() => sink.requests.length > 40)

    sink.answer = () => 204
    await until(() => sink.stored.length === 20)
    expect(sortedNumbersOf(sink.stored)).toEqual(range(1, 20))
    expect(transport.hasReported('refused lines moved to /logs/refused')).toBe(true)
  })

  it('moves only the lines that a firewall refuses', async () => {
    const sink = await startSink(refusing(n => n % 10 === 5, 403))
    const transport = await openTransport({ url: sink.url, exitTimeoutMs: 8000 })
    await transport.log(1, 30)
    await until(() => sink.stored.length === 27)
    await transport.exit()

    expect(sortedNumbersOf(sink.stored)).toEqual(range(1, 30).filter(n => n % 10 !== 5))
    expect([transport.count('will retry'), transport.count('refused lines remain in the buffer')]).toEqual([3, 3])
    expect(transport.reports.at(-1)).toContain('HTTP 403')
  })

  it.each([400, 403])(
    'gets past a backlog that the sink refuses with %i, at about one request a line',
    async status => {
      const sink = await startSink(refusing(n => n <= 100, status))
      const transport = await openTransport({ url: sink.url, chunkMaxEntries: 10 })
      await transport.log(1, 150)
      await until(() => sink.stored.length === 50)

      expect(sortedNumbersOf(sink.stored)).toEqual(range(101, 150))
      // A pass over the lines that have been moved may have begun, and it starts with a line that was sent alone.
      const firsts = sink.requests.map(({ lines }) => lines[0])
      const sentAloneAt = (line?: string) => sink.requests.findIndex(({ body }) => body === `${line}\n`)
      const repeats = firsts.filter((line, i) => sentAloneAt(line) >= 0 && sentAloneAt(line) < i)
      expect(firsts.length - repeats.length).toBeLessThan(220)
    },
  )

  it('finds the only line that the sink accepts', async () => {
    const sink = await startSink(refusing(n => n !== 7))
    await (await openTransport({ url: sink.url })).log(1, 10)
    await until(() => sink.stored.length > 0)
    expect(numbersOf(sink.stored)).toEqual([7])
  })

  it('gets past it behind a rate limit that refuses every other request', async () => {
    const sink = await startSink()
    sink.answer = request => (sink.requests.length % 2 === 0 ? 429 : refusing(n => n <= 3)(request))
    await (await openTransport({ url: sink.url })).log(1, 8)
    await until(() => sink.stored.length === 5)
    expect(sortedNumbersOf(sink.stored)).toEqual(range(4, 8))
  })

  it.each([
    ['at random', (random: Random) => random.chance(0.5)],
    ['in turns', (_: Random, request: number) => request % 2 === 0],
  ])('is never lost if a broken gateway gets half of the requests %s', async (_, isBroken) => {
    const [sink, random] = [await startSink(), new Random(1)]
    sink.answer = () => (isBroken(random, sink.requests.length) ? 400 : 204)
    const transport = await openTransport({ url: sink.url, chunkMaxEntries: 1 })
    await transport.log(1, 30)
    await until(() => sink.stored.length >= 10 && transport.hasReported('refused lines moved'))
    sink.answer = () => 204
    await until(() => sink.stored.length === 30)
  })

  it("is counted if retry.whenExhausted: 'skip' gives it up", async () => {
    const sink = await startSink(() => 503)
    const retry = { attempts: 2, minDelayMs: 1, whenExhausted: 'skip' } as const
    const transport = await openTransport({ url: sink.url, retry, exitTimeoutMs: 8000 })
    await transport.log(1, 3)
    await transport.exit()
    expect(transport.count('undelivered lines skipped')).toBe(3)
  })

  it('skips lines that are older than maxAgeMs without a request', async () => {
    const sink = await startSink(refusing(n => n <= 50, 500))
    const transport = await openTransport({ url: sink.url, maxAgeMs: 50, exitTimeoutMs: 8000 })
    await transport.log(1, 50)
    await transport.exit()
    expect(transport.count('undelivered lines skipped')).toBe(50)
  })
})

describe('an exit', () => {
  it('ends the linger and the backoff', async () => {
    const sink = await startSink(() => 503)
    const options = { url: sink.url, lingerMs: 3_600_000, retry: { minDelayMs: 3_600_000 }, exitTimeoutMs: 8000 }
    const transport = await openTransport(options)
    await transport.log(1)
    await until(() => sink.requests.length > 0)
    await transport.log(2, 5)

    sink.answer = () => 204
    await transport.exit()
    expect([numbersOf(sink.stored), transport.reports]).toEqual([range(1, 5), []])
  })

  it('says how many lines remain', async () => {
    const sink = await startSink(() => undefined)
    const transport = await openTransport({ url: sink.url, exitTimeoutMs: 20 })
    await transport.log(1, 7)
    await transport.exit()
    expect(transport.reports).toEqual([
      'walrus-wal/pino: unsent lines remain in the buffer (7 lines): Not accepted by the sink within exitTimeoutMs',
    ])
  })

  it('says why lines remain after a single failure, and names chunkMaxBytes for several lines', async () => {
    const sink = await startSink(() => 500)
    for (const lines of [1, 5]) {
      const transport = await openTransport({ url: sink.url, retry: { minDelayMs: 60_000 }, exitTimeoutMs: 300 })
      const requests = sink.requests.length
      await transport.log(1, lines)
      await until(() => sink.requests.length > requests)
      await transport.exit()
      expect(transport.reports).toEqual([expect.stringMatching(/unsent lines remain .*: HTTP 500/)])
      expect(transport.hasReported('lower chunkMaxBytes')).toBe(lines > 1)
    }
  })

  it('counts the buffers that it has no time to adopt', async () => {
    const [fs, sink] = [new SimulatedFileSystem(), await startSink(() => undefined)]
    const transports = []
    for (const lines of [1, 2, 4, 8]) {
      transports.push(await openTransport({ url: sink.url }, fs))
      await transports.at(-1)!.log(1, lines)
    }
    for (const transport of transports) await transport.exit()
    expect(transports.at(-1)!.count('remain in the buffer')).toBe(15)
  })
})

it('prints one line without control characters, whoever wrote the error', async () => {
  const sink = await startSink()
  const check = () => {
    throw new Error('one\r\ntwo\u001b[2J\u2028three\u202e\u0085', { cause: new Error('four\nfive') })
  }
  const transport = await openTransport({ url: sink.url, check })
  await transport.log(1)
  await until(() => transport.reports.length > 0)
  expect(transport.reports[0]).toMatch(/^walrus-wal\/pino: cannot send, will retry: one\\r\\ntwo\\u001b\[2J[ -~]*five$/)
})
