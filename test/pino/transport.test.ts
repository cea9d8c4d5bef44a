// Real pino in child processes. These tests are in the unit tier because it runs on every supported Node.js.
import { expect, it } from 'vitest'
import transport from '../../src/pino/index.js'
import { range } from '../contract/fixture.js'
import { walError } from '../helpers/waiting.js'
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
  await expect.poll(() => sink.stored.length, { timeout: 60_000 }).toBeGreaterThanOrEqual(1001)
  app.child.stdin.end()
  expect([await app.ended, app.stderr]).toEqual([0, ''])
  expect(numbersOf(sink.stored)).toEqual(range(1, 1001))
})

it.each([
  { url: 'http://127.0.0.1/' },
  { directory: 'unused' },
  { directory: 'unused', url: 'localhost:9428' },
  { directory: 'unused', url: 'http://127.0.0.1/', maxBytes: 1 },
  { directory: 'unused', url: 'http://127.0.0.1/', onError: 'stop' },
])('refuses the options %j at the start', async options => {
  await walError(transport(options as never), 'WAL_INVALID_OPTION')
})
