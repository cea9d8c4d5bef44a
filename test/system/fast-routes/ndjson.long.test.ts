/*
 * Compares what an import stores and reports, and what exports, feeds and forwardToHttp() emit, between the fast and the
 * general routes, with and without WebAssembly. Without it, JSON.parse() judges every text.
 *
 * All sides start from a copy of one log, and the clock stands still, so equal entry checksums prove equal stored bytes.
 */
import { isUtf8 } from 'node:buffer'
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { buffer } from 'node:stream/consumers'
import { pipeline } from 'node:stream/promises'
import { beforeAll, expect, test, vi } from 'vitest'
import { isPlainJson, jsonChecker } from '../../../src/codec/encodings/plain-json.js'
import { findRoundedNumber } from '../../../src/codec/encodings/rounded-number.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import type { Wal, WalError, WalOptions } from '../../../src/index.js'
import { systemClock } from '../../../src/util/clock.js'
import { Random } from '../../helpers/random.js'
import { doubtfulJson, times, validJson } from './json-texts.js'

const IS_SOAK = Boolean(process.env['WALRUS_SOAK'])
const SEEDS = times(IS_SOAK ? 100 : 5, i => Number(process.env['SEED'] ?? 1) + i)
const clock = { ...systemClock, now: () => 1_800_000_000_000 }

async function loadBuild() {
  return {
    ...(await import('../../../src/codec/bytes/wasm.js')),
    ...(await import('../../../src/codec/encodings/encoding.js')),
    ...(await import('../../../src/file-backend/open.js')),
    ...(await import('../../../src/extensions/http/index.js')),
  }
}

type Build = Awaited<ReturnType<typeof loadBuild>>
let withWasm: Build
let withoutWasm: Build

beforeAll(async () => {
  withWasm = await loadBuild()
  vi.resetModules()
  vi.stubGlobal('WebAssembly', undefined)
  withoutWasm = await loadBuild().finally(() => vi.unstubAllGlobals())
  expect([withWasm.wasmCodec !== undefined, withoutWasm.wasmCodec !== undefined]).toEqual([true, false])
}, 120_000)

function open(build: Build, fileSystem: SimulatedFileSystem, options: WalOptions & { encoding: object }) {
  const logger = { debug() {}, info() {}, warn() {}, error() {} }
  const all = { sync: 'never', reserveBytes: 0, logger, fileSystem, ...options }
  return build.openWith('/log', all as never, clock) as Promise<Wal<unknown>>
}

function describeError(error: WalError | undefined): string | undefined {
  return error && `${error.code} ${error.index} ${error.line} ${error.message}`
}

async function expectSameOnAllSides<T>(run: (build: Build, isFast: boolean) => Promise<T>): Promise<T> {
  const expected = await run(withoutWasm, false)
  expect(await run(withWasm, true), 'the fast route').toEqual(expected)
  expect(await run(withWasm, false), 'the general route').toEqual(expected)
  expect(await run(withoutWasm, true), 'the fast route without WebAssembly').toEqual(expected)
  return expected
}

test.each(SEEDS)('the check of JSON agrees with JSON.parse(), with seed %i', seed => {
  const random = new Random(seed)
  const texts = times(IS_SOAK ? 20_000 : 4000, () => doubtfulJson(random)).filter(bytes => isUtf8(bytes))
  // Nothing separates the texts, so a check that looks beyond its range meets more JSON.
  const check = jsonChecker(Buffer.concat(texts))
  const verdicts = { plain: 0, 'has-long-number': 0, other: 0 }
  let end = 0
  for (const bytes of texts) {
    const text = bytes.toString()
    end += bytes.length
    const verdict = check(end - bytes.length, end)
    verdicts[verdict]++
    if (isPlainJson(text) !== (verdict !== 'other')) expect.fail(`The verdicts differ for ${text}`)
    if (verdict !== 'other') JSON.parse(text)
    if (verdict === 'plain' && findRoundedNumber(text) !== undefined) expect.fail(`Parsing rounds a number of ${text}`)
  }
  expect(Math.min(...Object.values(verdicts))).toBeGreaterThan(200)
})

test.each(SEEDS)('an import and its rerun store and report the same, with seed %i', async seed => {
  const random = new Random(seed)
  const options: WalOptions = {
    format: random.pick('binary', 'binary', 'binary', 'ndjson'),
    ...random.pick({}, { segmentMaxBytes: 65_536 }, { rotation: { maxEntries: 133 } }),
    ...random.pick({}, { highWaterMark: 5000 }),
    ...random.pick({}, {}, { maxEntryBytes: 600 }),
  }
  const [isText, lossy, diverts] = [random.chance(0.1), random.chance(0.25), random.chance(0.7)]
  const producer = random.maybe(0.8, { id: 'a' }, { id: 'é'.repeat(100) })
  const key = random.maybe(0.15, 'k')
  const lines = times(600, () => {
    const json = random.chance(diverts ? 0.5 : 0.002) ? doubtfulJson(random) : validJson(random)
    return Buffer.concat([json, Buffer.from(random.pick('\n', '\n', '\n', '\n', '\r\n', '\n\n'))])
  })
  const attempts = [lines.slice(0, random.below(lines.length)), lines]
  const chunkBytes = random.pick(700, 65_536, 2 << 20)

  const openOn = (build: Build, disk: SimulatedFileSystem) =>
    open(build, disk, { ...options, encoding: isText ? build.text() : build.json({ lossy }) })
  const template = new SimulatedFileSystem()
  await (await openOn(withWasm, template)).close()

  function inChunks(lines: Buffer[]): Buffer[] {
    const bytes = Buffer.concat(lines)
    return times(Math.ceil(bytes.length / chunkBytes), i => bytes.subarray(i * chunkBytes, (i + 1) * chunkBytes))
  }

  const { checksums } = await expectSameOnAllSides(async (build, isFast) => {
    const disk = template.killImage({ seed })
    const wal = await openOn(build, disk)
    const invalid: unknown[] = []
    const reports: unknown[] = []
    const onInvalid = (error: WalError, line: Buffer) => void invalid.push([describeError(error), line.toString('hex')])
    for (const input of attempts) {
      // With this high-water mark, the stream gets one chunk at a time. A line that is alone in its chunk follows no other.
      const sink = wal.writable({ input: 'lines', highWaterMark: 1, producer, key, ...(diverts && { onInvalid }) })
      const error = await pipeline(isFast ? inChunks(input) : input, sink).then(() => undefined, describeError)
      await wal.sync()
      reports.push([error, await sink.settled(), await wal.producers()])
    }
    const checksums = (await wal.replay().toArray()).map(entry => entry.checksum)
    const segments = options.rotation && wal.segments().map(segment => segment.firstIndex)
    await wal.truncateAfter(wal.lastIndex >> 1)
    const afterTruncation = await wal.producers()
    await wal.close()

    await using reopened = await openOn(build === withWasm ? withoutWasm : withWasm, disk)
    return { invalid, reports, checksums, segments, afterTruncation, afterReopening: await reopened.producers() }
  })
  if (diverts) expect(checksums.length).toBeGreaterThan(100)
})

function unusualMetadata(random: Random) {
  return random.pick(
    { key: random.pick('a"b', 'a\\b', 'a\tb', 'é', '\x7f', 'k'.repeat(255)) },
    { headers: { a: 'b' } },
    { term: random.pick(0, 99_999_999, 1e8, 2 ** 53 - 1) },
    { timestamp: random.pick(0, -0, 1.5, -1, 9, 10, 2 ** 53 - 1, 2 ** 53, 1e21, 1e300) },
  )
}

/** Has two epochs, and may have large indexes, producers, erased entries and payloads that are not JSON. */
async function createLog(random: Random, options: WalOptions): Promise<SimulatedFileSystem> {
  const disk = new SimulatedFileSystem()
  const encoding = { name: 'json', encode: withWasm.bytes().encode, decode: withWasm.json().decode }
  const [unusualShare, doubtfulShare] = [random.pick(0.3, 0.03, 0.003), random.pick(0, 0.003)]
  for (const epoch of [1, 2]) {
    await using wal = await open(withWasm, disk, { ...options, encoding })
    if (epoch === 1 && random.chance(0.3)) await wal.reset(random.pick(99_999_700, 2 ** 32 - 300, 2 ** 52))
    const entries = times(400, () => ({
      data: random.chance(doubtfulShare) ? doubtfulJson(random) : validJson(random),
      ...(random.chance(unusualShare) ? unusualMetadata(random) : { key: random.maybe(0.5, `k${random.below(20)}`) }),
    }))
    await pipeline(entries, wal.writable({ input: 'entry', producer: random.maybe(0.5, { id: `p${epoch}` }) }))
    const transaction = wal.transaction()
    transaction.append(validJson(random))
    await transaction.commit()
    if (epoch === 1 && options.format === 'binary' && random.chance(0.5)) {
      await wal.deleteKey('k3', Buffer.from('null'))
      await wal.rotate()
      await wal.compact()
    }
    await wal.truncateAfter(wal.lastIndex - random.below(2))
  }
  return disk
}

async function forwardAll(build: Build, wal: Wal<unknown>): Promise<unknown> {
  let received = ''
  const sink = createServer(async (request, response) => {
    received += (await buffer(request)).toString('latin1')
    response.end()
  })
  await once(sink.listen(0, '127.0.0.1'), 'listening')
  try {
    const consumer = wal.consumer('uplink')
    const url = `http://127.0.0.1:${(sink.address() as AddressInfo).port}/`
    const running = build.forwardToHttp(consumer, { url, batch: 'ndjson' }).then(() => undefined, describeError)
    await Promise.race([running, consumer.waitForCaughtUp().catch(() => running)])
    const [error] = await Promise.all([running, consumer.stop().catch(() => undefined)])
    return [received, error]
  } finally {
    sink.close().closeAllConnections()
  }
}

test.each(SEEDS)('exports, feeds and forwarding emit the same bytes and errors, with seed %i', async seed => {
  const random = new Random(seed)
  const options: WalOptions = { format: random.pick('binary', 'binary', 'binary', 'binary', 'ndjson') }
  const template = await createLog(random, options)
  const filterMetadata = ({ index }: { index: number }) => index % 3 > 0
  const scopes = [
    {},
    { highWaterMark: random.pick(1, 1000, 1 << 20) },
    random.pick({ keyPrefix: 'k1' }, { key: 'k4' }, { chunkMaxEntries: 7 }, { filterMetadata }, { copy: true }),
  ]

  await expectSameOnAllSides(async (build, isFast) => {
    await using wal = await open(build, template.killImage({ seed }), { ...options, encoding: build.json() })
    const outputs: unknown[] = []
    for (const as of ['ndjson', 'sse'] as const)
      for (const scope of scopes) {
        let text = ''
        const stream = wal.readable({ as, live: false, filter: isFast ? undefined : () => true, ...scope })
        stream.on('data', (chunk: Buffer) => (text += chunk.toString('latin1')))
        const error = await once(stream, 'end').then(() => undefined, describeError)
        outputs.push([text, error])
      }
    return [outputs, await forwardAll(build, wal)]
  })
})
