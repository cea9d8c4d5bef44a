// Real pino in child processes. These tests are in the unit tier because it runs on every supported Node.js.
import { join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import { rootCertificates } from 'node:tls'
import { expect, it, vi } from 'vitest'
import transport from '../../../src/extensions/pino/index.js'
import { resolveOptions } from '../../../src/extensions/pino/options.js'
import { startTransport } from '../../../src/extensions/pino/transport.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { openWal, text } from '../../../src/index.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { walError } from '../../helpers/waiting.js'
import { range } from '../../system/contract/fixture.js'
import { startSink } from '../http/sink.js'
import { numbersOf, programDirectory, startApp } from './app.js'

it('keeps the lines of an exit and an uncaught error during an outage, and sends them at the next start', async () => {
  const cwd = programDirectory()
  // The sink accepts requests and never answers.
  const sink = await startSink(() => undefined)
  const options = { url: sink.url }

  const cutEmoji = `logger.info({ n: 501 }, 'Great job \\u{1F389}'.slice(0, 11))`
  expect(await startApp(cwd, options, `log(1, 500); ${cutEmoji}; process.exit(3)`).ended).toBe(3)
  expect(await startApp(cwd, options, `await flush(); log(502, 1000); throw new Error('crash')`).ended).toBe(1)

  sink.answer = () => 204
  const app = startApp(cwd, options, 'log(1001, 1001); await stdinEnded()')
  await expect.poll(() => sink.stored.length).toBeGreaterThanOrEqual(1001)
  app.child.stdin.end()
  expect([await app.ended, app.stderr]).toEqual([0, ''])
  expect(numbersOf(sink.stored)).toEqual(range(1, 1001))
})

it('releases the lock when pino terminates the worker', async () => {
  const [cwd, sink] = [programDirectory(), await startSink()]
  // This is what happens to the worker of a logger that is garbage-collected.
  const code = `const stream = logger[pino.symbols.streamSym].on('error', () => {})
    log(1, 1); await flush(); await stream.worker.terminate(); console.log('terminated'); await stdinEnded()`
  const app = startApp(cwd, { url: sink.url }, `process.stdin.resume(); ${code}`)
  await expect.poll(() => app.stdout || app.stderr).toBe('terminated\n')

  await using wal = await openWal(join(cwd, 'buffer'), { encoding: text() })
  expect(wal.lastIndex).toBe(1)
})

const PEM = '-----BEGIN CERTIFICATE-----'

it('does not show a key that is passed as tls', async () => {
  const starting = transport({ directory: 'unused', url: 'https://127.0.0.1/', tls: PEM as never })
  await expect(starting).rejects.toThrow(/^Option 'tls' of walrus-wal\/pino must be an options object(?!.*BEGIN)/)
})

it('refuses a damaged certificate in tls.ca, also behind an intact one', async () => {
  const intact = `# A comment\n${rootCertificates[0]}\n`
  const withCa = (ca: string) => ({ directory: 'unused', url: 'https://127.0.0.1/', tls: { ca } })
  expect(() => resolveOptions(withCa(intact + intact))).not.toThrow()
  for (const ca of [intact.slice(0, 500), intact + intact.replace(/\n.{64}/, ''), intact.replaceAll('\n', '\\n')])
    await walError(transport(withCa(ca)), 'WAL_INVALID_OPTION')
})

it.each([0, 6000])(
  'takes the first write in time for an early exit if the disk hangs and loading took %i ms',
  async loadMs => {
    const [clock, fileSystem] = [new ManualClock(), new SimulatedFileSystem()]
    vi.spyOn(fileSystem, 'lock').mockReturnValue(new Promise(() => {}))
    let isWritten = false
    void startTransport(
      { directory: '/logs', url: 'http://127.0.0.1/' },
      { clock, fileSystem, loadMs, print() {} },
    ).then(stream => stream.write('line\n', () => (isWritten = true)))

    // pino throws after 9 s.
    for (; loadMs + clock.monotonic() < 8800; clock.advance(100)) await setImmediate()
    expect(isWritten).toBe(true)
  },
)

it.each([
  { url: 'http://127.0.0.1/' },
  { directory: 'unused' },
  { directory: 'unused', url: 'localhost:9428' },
  { directory: 'unused', url: 'http://127.0.0.1/', maxBytes: (1 << 18) - 1 },
  { directory: 'unused', url: 'http://127.0.0.1/', onError: 'stop' },
  { directory: 'unused', url: 'http://127.0.0.1/', exitTimeoutMs: -1 },
  { directory: 'unused', url: 'http://127.0.0.1/', maxAgeMs: 0 },
  { directory: 'unused', url: 'http://127.0.0.1/', retry: { minDelayMs: 2, maxDelayMs: 1 } },
  { directory: 'unused', url: 'http://127.0.0.1/', tls: { ca: PEM } },
  { directory: 'unused', url: 'https://127.0.0.1/', tls: { ca: 'ca.pem' } },
  { directory: 'unused', url: 'https://127.0.0.1/', tls: { cert: PEM } },
  { directory: 'unused', url: 'https://127.0.0.1/', tls: { cert: PEM, key: PEM } },
  { directory: 'unused', url: 'https://127.0.0.1/', tls: { rejectUnauthorized: false } },
])('refuses the options %j at the start', async options => {
  await walError(transport(options as never), 'WAL_INVALID_OPTION')
})
