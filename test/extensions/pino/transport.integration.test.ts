import { execFile } from 'node:child_process'
import { once } from 'node:events'
import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { createServer } from 'node:https'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { delimiter, dirname, join } from 'node:path'
import { promisify } from 'node:util'
import { expect, it, onTestFinished } from 'vitest'
import { nodeFileSystem } from '../../../src/file-system/node.js'
import { openWal, text } from '../../../src/index.js'
import { installCommand } from '../../cli/shell.js'
import { requireRoot, requireTools } from '../../helpers/machine.js'
import { fromRoot } from '../../helpers/project.js'
import { IS_SOAK } from '../../helpers/tier.js'
import { range } from '../../system/contract/fixture.js'
import { Mount } from '../../system/kernel/fixtures.js'
import { startSink } from '../http/sink.js'
import { numbersOf, programDirectory, startApp } from './app.js'
import { countIn, openTransport, sortedNumbersOf, until } from './in-process.js'

const reportsOf = (stderr: string) => stderr.split('\n').filter(Boolean)

function missingFrom(stored: string[], expected: number[]): number[] {
  const arrived = new Set(numbersOf(stored))
  return expected.filter(n => !arrived.has(n))
}

/** Starts another process, and ends it once the sink has the line `last`. */
async function sendRest(cwd: string, options: object, sink: { stored: string[] }, last: number): Promise<void> {
  const app = startApp(cwd, options, 'await stdinEnded()')
  await until(() => sink.stored.at(-1)?.includes(`"n":${last},`))
  app.child.stdin.end()
  expect(await app.ended, app.stderr).toBe(0)
}

function smallDisk(): Mount {
  requireRoot('mount')
  const disk = Mount.memory(`${2 << 20}`)
  onTestFinished(() => disk.remove())
  return disk
}

it.each([
  ['one target', '{ target, options }'],
  ['several targets', "{ targets: [{ target, options }, { target: 'pino/file', options: { destination: 'copy' } }] }"],
])('stores a burst of 10 MB before process.exit(), with %s', async (_, transport) => {
  const [cwd, sink] = [programDirectory(), await startSink(() => 503)]
  const options = { url: sink.url, compression: 'gzip', headers: { 'x-tenant': 'shop' } }
  const app = startApp(cwd, options, 'log(1, 2000, 5000); process.exit(0)', transport)
  expect(await app.ended, app.stderr).toBe(0)

  sink.answer = () => 204
  await sendRest(cwd, options, sink, 2000)
  expect(numbersOf(sink.stored)).toEqual(range(1, 2000))
  expect(sink.stored.filter(line => line.includes('\ufffd'))).toEqual([])
  expect(sink.requests[0]!.headers).toMatchObject({ 'x-tenant': 'shop', 'content-encoding': 'gzip' })
})

it('starts with the levels and dedupe options that pino adds', async () => {
  const [cwd, sink] = [programDirectory(), await startSink()]
  const transport = '{ target, options, levels: { audit: 35 }, dedupe: true }'
  const app = startApp(cwd, { url: sink.url }, 'log(1, 3); await flush()', transport)
  expect(await app.ended, app.stderr).toBe(0)
})

it('keeps the newest lines and the exit code after a burst that is far larger than the buffer', async () => {
  const [cwd, sink] = [programDirectory(), await startSink(() => 503)]
  const options = { url: sink.url, maxBytes: 1 << 18 }
  const app = startApp(cwd, options, 'log(1, 2000, 2100); process.exit(3)')
  expect(await app.ended, app.stderr).toBe(3)
  expect(app.stderr).not.toContain('took too long')

  sink.answer = () => 204
  await sendRest(cwd, options, sink, 2000)
  expect(numbersOf(sink.stored)).toEqual(range(countIn(app.stderr, 'oldest lines dropped') + 1, 2000))
})

it('keeps flushed lines through a kill', async () => {
  const [cwd, sink] = [programDirectory(), await startSink(() => 503)]
  const app = startApp(cwd, { url: sink.url }, `log(1, 2000); await flush(); process.kill(process.pid, 'SIGKILL')`)
  expect(await app.ended).toBe('SIGKILL')

  sink.answer = () => 204
  await sendRest(cwd, { url: sink.url }, sink, 2000)
  expect(numbersOf(sink.stored)).toEqual(range(1, 2000))
})

it('drops the oldest lines of a full buffer, ends by itself during the outage, and reports without a flood', async () => {
  const [cwd, sink] = [programDirectory(), await startSink(() => 503)]
  const options = { url: sink.url.replace('//', '//ada:hunter2@'), maxBytes: 1 << 18, retry: { maxDelayMs: 100 } }
  const app = startApp(cwd, options, 'log(1, 3000, 200); await stdinEnded()')
  await until(() => app.stderr.includes('cannot send, will retry: HTTP 503'))
  app.child.stdin.end()
  expect(await app.ended).toBe(0)
  const segments = readdirSync(join(cwd, 'buffer')).filter(name => name.endsWith('.wal'))
  const bytes = segments.reduce((sum, name) => sum + statSync(join(cwd, 'buffer', name)).size, 0)
  expect(bytes).toBeGreaterThan(0)
  expect(bytes).toBeLessThanOrEqual(1 << 18)

  sink.answer = () => 204
  await sendRest(cwd, options, sink, 3000)
  const dropped = countIn(app.stderr, 'oldest lines dropped')
  expect(numbersOf(sink.stored)).toEqual(range(dropped + 1, 3000))
  expect(app.stderr).not.toContain('hunter2')
  expect(countIn(app.stderr, 'remain in the buffer')).toBe(3000 - dropped)
  expect(reportsOf(app.stderr).length).toBeLessThanOrEqual(4)
})

it('moves refused lines, skips oversized ones, and counts both on stderr', async () => {
  const cwd = programDirectory()
  const sink = await startSink(({ lines }) => (numbersOf(lines).some(n => n % 10 === 5) ? 400 : 204))
  const code = 'log(1, 99); log(0, 0, 1 << 20); log(100, 200); await stdinEnded()'
  const app = startApp(cwd, { url: sink.url, maxBytes: 1 << 20 }, code)
  await until(() => numbersOf(sink.stored).includes(200))
  app.child.stdin.end()

  expect(await app.ended).toBe(0)
  expect(numbersOf(sink.stored).toSorted((a, b) => a - b)).toEqual(range(1, 200).filter(n => n % 10 !== 5))
  expect([countIn(app.stderr, 'will retry'), countIn(app.stderr, 'unstorable lines skipped')]).toEqual([20, 1])
  expect(reportsOf(app.stderr).length).toBeLessThanOrEqual(4)
})

it('forwards the lines of several processes, also of one that exits and one that is killed', async () => {
  const [cwd, sink] = [programDirectory(), await startSink(() => 503)]
  const start = async (code: string) => {
    const app = startApp(cwd, { url: sink.url }, code)
    await until(() => app.stdout.includes('flushed'))
    return app
  }
  const flushed = `await flush(); console.log('flushed'); await stdinEnded()`
  const owner = await start(`log(1, 100); ${flushed}`)
  const second = await start(`log(101, 200); ${flushed}; log(301, 400); setInterval(() => {}, 1000)`)
  expect(await startApp(cwd, { url: sink.url }, 'log(201, 300); process.exit(0)').ended).toBe(0)

  second.child.stdin.end()
  await owner.kill()
  sink.answer = () => 204
  await until(() => numbersOf(sink.stored).length === 400)
  expect(numbersOf(sink.stored).toSorted((a, b) => a - b)).toEqual(range(1, 400))
})

it('drops the oldest lines if the disk is smaller than the buffer', async () => {
  const [disk, cwd, sink] = [smallDisk(), programDirectory(), await startSink(() => 503)]
  const options = { url: sink.url, directory: join(disk.path, 'buffer') }
  const app = startApp(cwd, options, 'log(1, 4000, 1000)')
  expect(await app.ended).toBe(0)
  expect(app.stderr).toContain('oldest lines dropped')

  sink.answer = () => 204
  await sendRest(cwd, options, sink, 4000)
})

it('starts on a full disk, bounds its memory, and stores the newest lines once there is space', async () => {
  const [disk, cwd, sink] = [smallDisk(), programDirectory(), await startSink()]
  const ballast = join(disk.path, 'ballast')
  expect(() => writeFileSync(ballast, Buffer.alloc(4 << 20))).toThrow(/ENOSPC/)
  const options = { url: sink.url, directory: join(disk.path, 'buffer') }

  const exiting = startApp(cwd, options, 'log(1, 10); process.exit(0)')
  expect(await exiting.ended).toBe(0)
  expect(countIn(exiting.stderr, 'dropped at exit')).toBe(10)

  const app = startApp(cwd, options, `log(1, 800, 100_000); await flush(); console.log('flushed'); await stdinEnded()`)
  await until(() => app.stdout.includes('flushed'))
  expect(app.stderr).toContain('cannot store lines, oldest lines dropped')
  rmSync(ballast)
  await until(() => sink.stored.at(-1)?.includes('"n":800,'))
  app.child.stdin.end()
  expect(await app.ended).toBe(0)
})

it('does not end the application if the buffer is corrupt', async () => {
  const [cwd, sink] = [programDirectory(), await startSink(() => 503)]
  expect(await startApp(cwd, { url: sink.url }, 'log(1, 10)').ended).toBe(0)
  const segment = join(cwd, 'buffer', readdirSync(join(cwd, 'buffer')).find(name => name.endsWith('.wal'))!)
  writeFileSync(segment, readFileSync(segment).fill(7))

  const app = startApp(cwd, { url: sink.url }, 'log(11, 20)')
  expect(await app.ended).toBe(0)
  expect(app.stderr).toContain('walrus-wal repair')
})

it('does not end the application if the directory cannot be created', async () => {
  const cwd = programDirectory()
  writeFileSync(join(cwd, 'buffer'), 'a file')
  const app = startApp(cwd, { url: 'http://127.0.0.1/' }, 'log(1, 1)')
  expect(await app.ended).toBe(0)
  expect(app.stderr).toContain(join(cwd, 'buffer'))
})

it('loads from the CommonJS build', async () => {
  const [cwd, sink] = [programDirectory(), await startSink()]
  const target = "import.meta.resolve(target).replace(/js$/, 'cjs')"
  const app = startApp(cwd, { url: sink.url }, 'log(1, 3); await stdinEnded()', `{ target: ${target}, options }`)
  await expect.poll(() => numbersOf(sink.stored), { timeout: 60_000 }).toEqual([1, 2, 3])
  app.child.stdin.end()
  expect(await app.ended).toBe(0)
})

it('sends with a private CA and a client certificate, which reach the worker as bytes', async () => {
  requireTools('openssl')
  const cwd = programDirectory()
  const subject = '-subj /CN=test -addext subjectAltName=IP:127.0.0.1'
  const args = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out cert ${subject}`
  await promisify(execFile)('openssl', args.split(' '), { cwd })
  const [cert, key] = ['cert', 'key'].map(name => readFileSync(join(cwd, name)))

  let received = ''
  const server = createServer({ cert, key, ca: cert, requestCert: true }, (request, response) => {
    request.on('data', chunk => (received += chunk)).on('end', () => response.end())
  })
  onTestFinished(() => void server.close())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const options = { url: `https://127.0.0.1:${(server.address() as AddressInfo).port}/`, exitTimeoutMs: 8000 }

  const read = (name: string) => `(await import('node:fs')).readFileSync('${name}')`
  const tls = `{ ca: [${read('cert')}], cert: ${read('cert')}, key: ${read('key')} }`
  const app = startApp(
    cwd,
    options,
    'log(1, 1); await stdinEnded()',
    `{ target, options: { ...options, tls: ${tls} } }`,
  )
  await until(() => received.includes('"n":1,') || app.stderr)
  expect(app.stderr).toBe('')
})

it('loses no flushed line of three processes that are killed during an outage', async () => {
  const [cwd, sink] = [programDirectory(), await startSink(() => 503)]
  const code = (first: number) =>
    `for (let n = ${first}; ; n += 10) { log(n, n + 9); await flush(); console.log(n + 9) }`
  const flushed: number[] = []
  const runAndKill = async (first: number) => {
    const app = startApp(cwd, { url: sink.url }, code(first))
    await until(() => app.stdout.split('\n').length > 3)
    await app.kill()
    flushed.push(...range(first, Number(app.stdout.split('\n').at(-2))))
  }
  for (const round of range(1, IS_SOAK ? 10 : 2))
    await Promise.all([1, 2, 3].map(i => runAndKill(round * 1e7 + i * 1e6)))

  sink.answer = () => 204
  startApp(cwd, { url: sink.url }, 'await stdinEnded()')
  await expect.poll(() => missingFrom(sink.stored, flushed), { timeout: 60_000 }).toEqual([])
  expect(readdirSync(join(cwd, 'buffer')).filter(name => name.startsWith('buffer-')).length).toBeLessThan(6)
})

it('loses no refused line through kills while the sink refuses everything', async () => {
  const [cwd, sink] = [programDirectory(), await startSink(() => 400)]
  const rounds = IS_SOAK ? 20 : 3
  for (let round = 0; round < rounds; round++) {
    const code = `log(${round * 50 + 1}, ${round * 50 + 50}); await flush(); console.log('flushed'); await stdinEnded()`
    const [app, requests] = [startApp(cwd, { url: sink.url }, code), sink.requests.length]
    await until(() => app.stdout.includes('flushed') && sink.requests.length > requests + 30)
    await app.kill()
  }

  sink.answer = () => 204
  startApp(cwd, { url: sink.url }, 'await stdinEnded()')
  await expect.poll(() => missingFrom(sink.stored, range(1, rounds * 50)), { timeout: 60_000 }).toEqual([])
})

it('gives what root creates in the directory of another user to that user', async () => {
  requireRoot('chown')
  const [cwd, sink] = [programDirectory(), await startSink(() => 400)]
  const options = { url: sink.url, directory: join(cwd, 'buffer') }
  await (await openTransport(options, nodeFileSystem)).exit()
  await promisify(execFile)('chown', ['-R', '1234:1234', options.directory])

  for (const transport of [
    await openTransport(options, nodeFileSystem),
    await openTransport(options, nodeFileSystem),
  ]) {
    await transport.log(1)
    await until(() => transport.hasReported('refused lines moved'))
  }
  const names = readdirSync(options.directory, { recursive: true, encoding: 'utf8' })
  expect(names).toEqual(
    expect.arrayContaining(['refused/manifest', 'buffer-2/refused/manifest', 'buffer-2/pino-claim']),
  )
  expect(names.filter(name => statSync(join(options.directory, name), { throwIfNoEntry: false })?.uid === 0)).toEqual(
    [],
  )
})

it('reaches no other log through a link, but follows a link to the directory itself', async () => {
  const [cwd, sink] = [programDirectory(), await startSink(({ lines }) => (lines[0]!.includes('"n":1,') ? 400 : 204))]
  const other = await openWal(join(cwd, 'other'), { encoding: text() })
  await other.append('private').then(() => other.close())
  const describeOther = () => readdirSync(other.directory).map(name => statSync(join(other.directory, name)).mtimeMs)
  const before = describeOther()

  mkdirSync(join(cwd, 'real'))
  symlinkSync('real', join(cwd, 'buffer'))
  for (const name of ['buffer-2', 'refused']) symlinkSync('../other', join(cwd, 'real', name))
  const options = { url: sink.url, directory: join(cwd, 'buffer'), exitTimeoutMs: 8000 }
  const [first, second] = [await openTransport(options, nodeFileSystem), await openTransport(options, nodeFileSystem)]
  await Promise.all([first.log(1, 2), second.log(3)])
  await Promise.all([first.exit(), second.exit()])

  expect([sortedNumbersOf(sink.stored), describeOther()]).toEqual([[2, 3], before])
  expect(first.count('refused lines remain in the buffer')).toBe(1)
  expect(second.hasReported('must not be symbolic links')).toBe(true)
})

it("keeps the other buffers and the refused lines through the reference's repair of the first buffer", async () => {
  const [cwd, sink] = [programDirectory(), await startSink(({ lines }) => (numbersOf(lines)[0] === 1 ? 400 : 503))]
  const options = { url: sink.url, directory: join(cwd, 'log-buffer') }
  const [first, second] = [await openTransport(options, nodeFileSystem), await openTransport(options, nodeFileSystem)]
  await first.log(1)
  await until(() => first.hasReported('refused lines moved'))
  for (const n of [2, 3, 4]) await first.log(n)
  await second.log(5)
  await Promise.all([first.exit(), second.exit()])
  const segment = join(options.directory, readdirSync(options.directory).find(name => name.endsWith('.wal'))!)
  const bytes = readFileSync(segment)
  writeFileSync(segment, bytes.fill('?', bytes.indexOf('"n":3'), bytes.indexOf('"n":3') + 1))

  const env = installCommand(cwd)
  const sh = (script: string) => promisify(execFile)('sh', ['-c', script], { cwd, env })
  const reference = readFileSync(fromRoot('docs/reference/sinks.md'), 'utf8')
  await sh(/```sh\n(.*?)```/s.exec(reference)![1]!)
  expect((await sh(/`(walrus-wal .*?refused.*?)`/.exec(reference)![1]!)).stdout).toContain('{"n":1,')

  sink.answer = () => 204
  await (await openTransport({ ...options, exitTimeoutMs: 8000 }, nodeFileSystem)).exit()
  expect(sortedNumbersOf(sink.stored)).toEqual([1, 2, 4, 5])
})

it('loses no flushed line under pm2 reload', async () => {
  requireTools('pm2')
  const [cwd, sink] = [programDirectory(), await startSink(() => 503)]
  const source = `
    const pino = require('pino')
    const options = { directory: 'buffer', url: '${sink.url}', retry: { maxDelayMs: 200 } }
    const logger = pino(pino.transport({ target: 'walrus-wal/pino', options }))
    process.on('SIGINT', () => process.exit())
    let next = process.pid * 1e6
    function log() {
      const n = next++
      logger.info({ n })
      logger.flush(() => {
        require('node:fs').appendFileSync('flushed', n + '\\n')
        if (n % 1e6 === 0) process.send('ready')
        setTimeout(log, 10)
      })
    }
    log()`
  writeFileSync(join(cwd, 'app.cjs'), source)
  const apps = [{ name: 'app', script: 'app.cjs', instances: 2, wait_ready: true, listen_timeout: 100_000 }]
  writeFileSync(join(cwd, 'pm2.json'), JSON.stringify({ apps }))

  // The path of pm2's socket must be short. The last two variables keep pm2 from reporting to its makers.
  const home = mkdtempSync(join(tmpdir(), 'walrus-pm2-'))
  const PATH = `${dirname(process.execPath)}${delimiter}${process.env['PATH']}`
  const env = { PATH, HOME: home, PM2_HOME: home, PM2_DISCRETE_MODE: 'true', PM2_DISABLE_VERSION_CHECK: 'true' }
  const pm2 = (...args: string[]) => promisify(execFile)('pm2', args, { cwd, env })
  onTestFinished(async () => {
    await pm2('kill')
    rmSync(home, { recursive: true, maxRetries: 5 })
  })
  await pm2('start', 'pm2.json')
  await pm2('reload', 'app')
  await pm2('stop', 'app')

  const flushed = reportsOf(readFileSync(join(cwd, 'flushed'), 'utf8')).map(Number)
  expect(flushed.filter(n => n % 1e6 === 0)).toHaveLength(4)
  sink.answer = () => 204
  startApp(cwd, { url: sink.url }, 'await stdinEnded()')
  await expect.poll(() => missingFrom(sink.stored, flushed), { timeout: 60_000 }).toEqual([])
})
