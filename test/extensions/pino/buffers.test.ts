import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { json, openWal } from '../../../src/index.js'
import { range } from '../../system/contract/fixture.js'
import { startSink } from '../http/sink.js'
import { numbersOf } from './app.js'
import { openTransport, sortedNumbersOf, until } from './in-process.js'

const buffersIn = (fs: SimulatedFileSystem) => fs.listSync('/logs').filter(name => name.startsWith('buffer-'))
const segmentIn = (fs: SimulatedFileSystem) => `/logs/${fs.listSync('/logs').find(name => name.endsWith('.wal'))}`

/** Leaves the lines 1 to 100 in the first buffer, in five commits. */
async function leaveBacklog() {
  const [fs, sink] = [new SimulatedFileSystem(), await startSink(() => 503)]
  const transport = await openTransport({ url: sink.url }, fs)
  for (let n = 1; n < 100; n += 20) await transport.log(n, n + 19, 1000)
  await transport.exit()
  return { fs, sink: await startSink() }
}

it('stores lines of any characters in a small buffer, wherever the writes cut them', async () => {
  const sink = await startSink()
  const transport = await openTransport({ url: sink.url, maxBytes: 1 << 18, exitTimeoutMs: 8000 })
  const wide = Array<string>(12).fill('€'.repeat(4000))
  const bytes = Buffer.from('aé\n')
  for (const chunk of [bytes.subarray(0, 2), bytes.subarray(2), 'b\ud83c\n', `${wide.join('\n')}\n`, 'no end'])
    await new Promise(resolve => transport.stream.write(chunk, resolve))

  await transport.exit()
  expect(sink.stored).toEqual(['aé', 'b\ufffd', ...wide, 'no end'])
})

describe('several processes', () => {
  it('take the first free buffer, and send what others have left to the current url', async () => {
    const [fs, down] = [new SimulatedFileSystem(), await startSink(() => 503)]
    const transports = []
    for (const n of [1, 2, 3]) {
      transports.push(await openTransport({ url: down.url }, fs))
      await transports.at(-1)!.log(n)
    }
    await Promise.all(transports.map(transport => transport.exit()))

    const sink = await startSink()
    const last = await openTransport({ url: sink.url }, fs)
    await until(() => sink.stored.length === 3)
    expect([sortedNumbersOf(sink.stored), buffersIn(fs).toSorted()]).toEqual([range(1, 3), ['buffer-2', 'buffer-3']])
    expect(last.reports).toEqual([])
  })

  it('look for abandoned buffers at exit, and drop nothing from one that is larger than their own', async () => {
    const [fs, sink, down] = [new SimulatedFileSystem(), await startSink(), await startSink(() => 503)]
    const small = await openTransport({ url: sink.url, maxBytes: 1 << 18, exitTimeoutMs: 8000 }, fs)
    const large = await openTransport({ url: down.url }, fs)
    await large.log(1, 300, 4000)
    await large.exit()

    await small.exit()
    expect(numbersOf(sink.stored)).toEqual(range(1, 300))
  })

  it('get to every buffer as short jobs, although an earlier one is stuck', async () => {
    const [fs, sink] = [new SimulatedFileSystem(), await startSink(() => 503)]
    const open = (exitTimeoutMs = 0) =>
      openTransport({ url: sink.url, retry: { minDelayMs: 60_000 }, exitTimeoutMs }, fs)
    const [first, second, third] = [await open(), await open(), await open()]
    await Promise.all([second.log(2), third.log(3)])
    await Promise.all([first.exit(), second.exit(), third.exit()])

    sink.answer = ({ lines }) => (numbersOf(lines).includes(2) ? 500 : 204)
    await until(async () => {
      await (await open(100)).exit()
      return sink.stored.length > 0
    })
    expect(numbersOf(sink.stored)[0]).toBe(3)
  })

  it('report different origins, but not different paths', async () => {
    const fs = new SimulatedFileSystem()
    await openTransport({ url: 'http://ada:hunter2@127.0.0.1:1/a?token=secret' }, fs)
    const same = await openTransport({ url: 'http://127.0.0.1:1/b', exitTimeoutMs: 8000 }, fs)
    await same.exit()
    expect(same.reports).toEqual([])

    const other = await openTransport({ url: 'http://127.0.0.1:2/a' }, fs)
    await until(() => other.hasReported('/logs is used for http://127.0.0.1:2 and http://127.0.0.1:1,'))
    expect(String(fs.contents('/logs/pino-claim'))).not.toMatch(/hunter2|secret/)
  })
})

describe('a damaged buffer', () => {
  it('skips corrupt lines and sends the later ones', async () => {
    const { fs, sink } = await leaveBacklog()
    const bytes = fs.contents(segmentIn(fs))
    fs.place(segmentIn(fs), bytes.fill(0xff, bytes.indexOf('{"n":30,'), bytes.indexOf('{"n":31,')))

    const transport = await openTransport({ url: sink.url, exitTimeoutMs: 8000 }, fs)
    await until(() => transport.hasReported('corrupt lines skipped'))
    await transport.log(101)
    await transport.exit()
    expect(numbersOf(sink.stored)).toEqual(expect.arrayContaining([...range(1, 20), ...range(61, 101)]))
    expect(transport.count('corrupt lines skipped')).toBe(101 - sink.stored.length)
  })

  it('sends the buffer again if the checkpoint is corrupt', async () => {
    const { fs, sink } = await leaveBacklog()
    fs.place('/logs/consumers/http', Buffer.alloc(8192, 0xff))

    const transport = await openTransport({ url: sink.url }, fs)
    await until(() => sink.stored.length === 100)
    expect(transport.reports).toEqual([expect.stringContaining('position lost')])
  })

  it('is left aside if it cannot be opened', async () => {
    const { fs, sink } = await leaveBacklog()
    const damaged = fs.contents(segmentIn(fs)).fill(7)
    fs.place(segmentIn(fs), damaged)

    const transport = await openTransport({ url: sink.url, exitTimeoutMs: 8000 }, fs)
    await transport.log(101)
    await transport.exit()
    expect([numbersOf(sink.stored), buffersIn(fs)]).toEqual([[101], ['buffer-2']])
    expect(transport.reports).toEqual([expect.stringContaining('walrus-wal repair')])
    expect(fs.contents(segmentIn(fs)).equals(damaged)).toBe(true)
  })

  it('is reported if recovery discards its last write', async () => {
    const [fs, sink] = [new SimulatedFileSystem(), await startSink(() => 503)]
    const killed = await openTransport({ url: sink.url }, fs)
    await killed.log(1)
    const restarted = fs.kill()
    const bytes = restarted.contents(segmentIn(restarted))
    restarted.place(segmentIn(restarted), Buffer.concat([bytes, Buffer.alloc(100, 7)]))

    const transport = await openTransport({ url: sink.url }, restarted)
    await until(() => transport.hasReported('torn or corrupt last write discarded'))
  })

  it('is passed over although several others have bad sectors too', async () => {
    const [fs, sink] = [new SimulatedFileSystem(), await startSink()]
    fs.failNth(1, { sticky: true, filter: ({ path }) => /^\/logs(\/buffer-[2-4])?\/manifest$/.test(path) })

    await (await openTransport({ url: sink.url }, fs)).log(1)
    await until(() => sink.stored.length === 1)
  })

  it('is passed over if it gives I/O errors, or is another kind of log', async () => {
    const [fs, sink] = [new SimulatedFileSystem(), await startSink()]
    for (const path of ['/logs', '/logs/buffer-2'])
      await (await openWal(path, { fileSystem: fs, encoding: json() })).close()
    fs.failNth(1, { sticky: true, filter: ({ path }) => path === '/logs/manifest' })

    const transport = await openTransport({ url: sink.url }, fs)
    await transport.log(1)
    await until(() => sink.stored.length === 1)
    expect([transport.hasReported('cannot open a buffer'), transport.hasReported('left aside')]).toEqual([true, true])
  })
})
