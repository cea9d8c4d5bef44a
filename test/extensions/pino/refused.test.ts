// The log of refused lines. test/system/simulation/pino checks its passes over several days.
import { describe, expect, it } from 'vitest'
import { verifyWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { openWal, text } from '../../../src/index.js'
import { range } from '../../system/contract/fixture.js'
import { type Received, startSink } from '../http/sink.js'
import { numbersOf } from './app.js'
import { openTransport, sortedNumbersOf, until } from './in-process.js'

const refusingUpTo =
  (last: number) =>
  ({ lines }: Received) =>
    numbersOf(lines).some(n => n <= last) ? 400 : 204

const segmentIn = (fs: SimulatedFileSystem, path: string) =>
  `${path}/${fs.listSync(path).find(name => name.endsWith('.wal'))}`

/** Leaves the lines 1 to 10 in /logs/refused. The sink goes on refusing the lines up to 11. */
async function leaveRefused() {
  const [fs, sink] = [new SimulatedFileSystem(), await startSink(refusingUpTo(11))]
  const transport = await openTransport({ url: sink.url, exitTimeoutMs: 8000 }, fs)
  await transport.log(1, 10)
  await transport.exit()
  return { fs, sink, open: () => openTransport({ url: sink.url, exitTimeoutMs: 8000 }, fs) }
}

/** The lines that a transport would send from this log. */
async function unsentIn(fileSystem: SimulatedFileSystem, path: string): Promise<number[]> {
  const wal = await openWal(path, { fileSystem, encoding: text() })
  const lines: string[] = []
  const from = Math.max(wal.firstIndex, wal.consumer('http').checkpointIndex + 1)
  for await (const { data } of wal.replay({ from })) lines.push(data)
  await wal.close()
  return numbersOf(lines)
}

describe('the log of refused lines', () => {
  it('is sent by jobs that exit at once, each of which gets past a line that is refused again', async () => {
    const { fs, sink, open } = await leaveRefused()
    sink.answer = refusingUpTo(4)
    for (let refusals = 0; refusals < 4; refusals++) await (await open()).exit()
    const job = await open()
    await job.exit()

    expect(sortedNumbersOf(sink.stored)).toEqual(range(5, 10))
    expect(job.reports).toEqual([expect.stringMatching(/refused lines remain in the buffer \(4 lines\): HTTP 400/)])
    for (const path of ['/logs', '/logs/refused'])
      expect((await verifyWal(path, { fileSystem: fs })).findings).toEqual([])
  })

  it('delays an exit by one request if its lines are refused for good, and keeps them all', async () => {
    const { fs, sink, open } = await leaveRefused()
    const before = sink.requests.length
    await (await open()).exit()

    expect(sink.requests.slice(before).map(({ lines }) => numbersOf(lines))).toEqual([[1]])
    expect(await unsentIn(fs, '/logs/refused')).toEqual([...range(2, 10), 1])
  })

  it('is reported at exit with the failure that has kept it from being sent', async () => {
    const { sink, open } = await leaveRefused()
    sink.answer = () => 503
    const job = await open()
    await job.exit()
    expect(job.reports.at(-1)).toMatch(/refused lines remain in the buffer \(10 lines\): HTTP 503/)
  })

  it('does not grow with each pass, which would fill a small disk', async () => {
    const { fs, open } = await leaveRefused()
    for (let pass = 0; pass < 30; pass++) await (await open()).exit()

    const wal = await openWal('/logs/refused', { fileSystem: fs, encoding: text() })
    // At most two copies. The first pass is due after a second, so the machine's speed decides where segments begin.
    expect(wal.committedIndex - wal.segments()[0]!.firstIndex).toBeLessThan(20)
    await wal.close()
    expect((await unsentIn(fs, '/logs/refused')).toSorted((a, b) => a - b)).toEqual(range(1, 10))
  })

  it('is sent and counted in an adopted buffer, and keeps more than the limit of the adopter', async () => {
    const [fs, sink] = [new SimulatedFileSystem(), await startSink(() => 400)]
    const small = await openTransport({ url: sink.url, maxBytes: 1 << 18, exitTimeoutMs: 8000 }, fs)
    const large = await openTransport({ url: sink.url, exitTimeoutMs: 8000 }, fs)
    await large.log(1, 20, 50_000)
    await large.exit()
    await small.exit()
    expect(small.count('refused lines remain in the buffer')).toBe(20)

    sink.answer = () => 204
    await openTransport({ url: sink.url }, fs)
    await until(() => sink.stored.length === 20)
  })

  it('loses no line to a power loss at any operation', async () => {
    const { fs, sink, open } = await leaveRefused()
    sink.answer = () => 400
    const images: SimulatedFileSystem[] = []
    const transport = await open()
    await transport.log(11, 15)
    fs.onOperation = () => void images.push(fs.crashImage({ seed: 0 }))
    await transport.exit()

    for (const image of images) {
      const kept = [...(await unsentIn(image, '/logs')), ...(await unsentIn(image, '/logs/refused'))]
      expect(new Set(kept)).toEqual(new Set(range(1, 15)))
    }
  })

  it('drops its oldest lines at maxBytes', async () => {
    const [fs, sink] = [new SimulatedFileSystem(), await startSink(refusingUpTo(60))]
    const transport = await openTransport({ url: sink.url, maxBytes: 1 << 18, exitTimeoutMs: 8000 }, fs)
    for (let n = 1; n <= 61; n++) {
      await transport.log(n, n, 10_000)
      await until(() => sink.requests.some(({ lines }) => numbersOf(lines).includes(n)))
    }
    await transport.exit()

    const kept = await unsentIn(fs, '/logs/refused')
    expect([numbersOf(sink.stored), kept.includes(60), kept.length < 26]).toEqual([[61], true, true])
    expect(transport.count('log of refused lines full, oldest lines dropped')).toBeGreaterThanOrEqual(60 - kept.length)
  })

  it('is replaced if it cannot be opened, and stays on disk', async () => {
    const { fs, sink, open } = await leaveRefused()
    const damaged = fs.contents(segmentIn(fs, '/logs/refused')).fill(7)
    fs.place(segmentIn(fs, '/logs/refused'), damaged)

    const transport = await open()
    await transport.log(11, 12)
    await until(() => sink.stored.length === 1)
    await transport.exit()
    expect([numbersOf(sink.stored), await unsentIn(fs, '/logs/refused')]).toEqual([[12], [11]])

    const [, aside] = /renamed to (\S+):/.exec(transport.reports.join('\n'))!
    expect(fs.contents(segmentIn(fs, aside!)).equals(damaged)).toBe(true)
    expect(transport.hasReported('unusable buffer left aside')).toBe(true)
  })

  it('is still sent if it was replaced because of a passing error', async () => {
    const { fs, sink, open } = await leaveRefused()
    fs.failNth(1, { sticky: true, filter: ({ kind, path }) => kind === 'open' && path === '/logs/refused/manifest' })
    const transport = await open()
    await transport.log(11, 12)
    await until(() => transport.hasReported('renamed to') && sink.stored.length === 1)

    fs.clearFaults()
    sink.answer = () => 204
    await transport.exit()
    expect(numbersOf(sink.stored)).toEqual(expect.arrayContaining(range(1, 10)))
  })

  it.each([
    ['created', () => Promise.resolve(new SimulatedFileSystem())],
    ['written', async () => (await leaveRefused()).fs],
  ])('does not stop new lines if it cannot be %s for lack of space', async (_, prepare) => {
    const [fs, sink] = [await prepare(), await startSink(({ lines }) => (numbersOf(lines).includes(11) ? 400 : 204))]
    const transport = await openTransport({ url: sink.url, exitTimeoutMs: 8000 }, fs)
    if (fs.listSync('/logs').includes('refused')) await until(() => sink.stored.length === 10)
    const filter = ({ kind, path }: { kind: string; path: string }) => kind === 'write' && path.includes('/refused/')
    fs.failNth(1, { sticky: true, error: 'ENOSPC', filter })

    await transport.log(11, 12)
    await until(() => numbersOf(sink.stored).includes(12))
    expect(transport.count('cannot store refused lines, dropped')).toBe(1)
  })

  it('reports the lines that a failed fsync may have lost', async () => {
    const [fs, sink] = [new SimulatedFileSystem(), await startSink(refusingUpTo(2))]
    const transport = await openTransport({ url: sink.url }, fs)
    const isRefusedSegment = (path: string) => /refused\/.*\.wal$/.test(path) && transport.hasReported('lines moved')
    fs.failNth(1, { filter: ({ kind, path }) => kind === 'sync' && isRefusedSegment(path) })

    await transport.log(1, 3)
    await until(() => transport.hasReported('may be lost') && sink.stored.length === 1)
  })
})
