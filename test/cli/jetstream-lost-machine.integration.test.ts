import { once } from 'node:events'
import { connect } from 'node:net'
import { expect, it, onTestFinished } from 'vitest'
import { Program } from '../extensions/jetstream/guide-programs.js'
import { eventually } from '../extensions/jetstream/helpers.js'
import { runNodeInTempDir } from '../helpers/process.js'
import { assertBuildIsFresh } from '../helpers/project.js'
import { program } from './shell.js'

/** Less than the 127 s after which Linux gives up on a connection. */
const TIMEOUT_MS = 100_000

/** Like a lost machine, a listener whose backlog is full answers no request to connect. */
async function silentPort(): Promise<number> {
  const listener = new Program(`import { createServer } from 'node:net'
    const server = createServer().listen({ host: '127.0.0.1', port: 0, backlog: 1 }, () => {
      process.stdout.write(server.address().port + '\\n')
      process.kill(process.pid, 'SIGSTOP')
    })`)
  const port = Number(await eventually(() => listener.lines[0]))
  // Linux queues one more than the backlog.
  for (let count = 0; count < 2; count++) {
    const socket = connect(port, '127.0.0.1').on('error', () => {})
    onTestFinished(() => void socket.destroy())
    await once(socket, 'connect')
  }
  return port
}

it('exits without waiting for a connection that it has given up', async () => {
  assertBuildIsFresh()
  const url = `nats://127.0.0.1:${await silentPort()}/orders`
  const { ended, output } = await runNodeInTempDir([program, 'info', url], TIMEOUT_MS)
  expect(output).toContain('Cannot connect to NATS')
  expect(ended).toBe(1)
})
