import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, readFileSync, rmSync } from 'node:fs'
import { pathToFileURL } from 'node:url'
import { chromium } from 'playwright-core'
import { expect, onTestFinished, test } from 'vitest'
import { assertBuildIsFresh, fromRoot } from '../helpers/project.js'
import { tempDirectory } from '../helpers/temp-directory.js'

const TIMEOUT = { timeout: 30_000 }

/** Runs the guide's live feed and the shutdown recipe as printed, while appending to the feed's category and to another. */
function serverSource(directory: string, port: number): string {
  const recipe = (page: string, name: string) =>
    new RegExp(`^async function ${name}\\(.*?^}$`, 'ms').exec(readFileSync(fromRoot('docs', page), 'utf8'))![0]
  const sendFeed = recipe('guides/event-sourced-service.md', 'sendFeed').replace(/: (Inc|Ser|Pro)[\w<>]+/g, '')
  return `
    import { once } from 'node:events'
    import { createServer } from 'node:http'
    import { pipeline } from 'node:stream/promises'
    import { json, openWal, WalError } from '${pathToFileURL(fromRoot('dist/index.js'))}'
    const wal = await openWal(${JSON.stringify(directory)}, { encoding: json(), lockTimeoutMs: 30_000 })
    const consumer = wal.consumer('report')
    const stopping = new AbortController()
    ${sendFeed}
    ${recipe('operations/deployment.md', 'shutdown')}
    process.once('SIGTERM', shutdown)
    const server = createServer((request, response) =>
      request.url === '/feed' ? sendFeed(request, response) : response.setHeader('content-type', 'text/html').end(),
    ).listen(${port}, '127.0.0.1', () => console.log(server.address().port))
    setInterval(() => wal.appendEntries(['customer-9', 'job-10'].map(key => ({ key, data: process.pid }))).catch(() => {}), 20)
  `
}

test('an EventSource gets each entry once across server kills, and does not block a shutdown', async () => {
  assertBuildIsFresh()
  const candidates = ['/usr/bin/chromium', '/usr/bin/chromium-browser', '/usr/bin/google-chrome']
  const executablePath = process.env['CHROMIUM'] ?? candidates.find(existsSync)
  if (executablePath === undefined) throw new Error('Chromium was not found. Install it, or set CHROMIUM to its path.')
  const browser = await chromium.launch({ executablePath, args: ['--no-sandbox', '--disable-gpu'] })
  onTestFinished(() => browser.close())
  const page = await browser.newPage()
  const directory = tempDirectory('sse')
  onTestFinished(() => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }))
  const received = () => page.evaluate<{ key: string; version: number; data: number }[]>('received')

  let port = 0
  for (const signal of ['SIGKILL', 'SIGKILL', 'SIGTERM'] as const) {
    const server = spawn(process.execPath, ['--input-type=module', '--eval', serverSource(directory, port)], {
      stdio: ['ignore', 'pipe', 'inherit'],
    })
    onTestFinished(() => void server.kill('SIGKILL'))
    if (port === 0) {
      port = Number.parseInt(String(await once(server.stdout, 'data')), 10)
      await page.goto(`http://127.0.0.1:${port}/`)
      await page.evaluate(
        "received = []; new EventSource('/feed').onmessage = e => received.push(JSON.parse(e.data)); 0",
      )
    }
    await expect.poll(async () => (await received()).at(-1)?.data, TIMEOUT).toBe(server.pid)
    server.kill(signal)
    expect(await once(server, 'exit')).toEqual(signal === 'SIGTERM' ? [0, null] : [null, signal])
  }
  const entries = await received()
  // The feed starts at the end of the log.
  const expected = entries.map((_, n) => ['customer-9', entries[0]!.version + n])
  expect(entries.map(({ key, version }) => [key, version])).toEqual(expected)
}, 120_000)
