import { once } from 'node:events'
import { connect } from 'node:net'
import { expect, it, onTestFinished } from 'vitest'
import { program } from '../helpers/cli/shell.js'
import { eventually } from '../helpers/jetstream/logs.js'
import { runNodeInTempDir } from '../helpers/process.js'
import { assertBuildIsFresh } from '../helpers/project.js'
import { Program } from '../helpers/samples/jetstream-programs.js'

/** Less than the 127 s after which Linux gives up on a connection. */
const TIMEOUT_MS = 100_000

/** The kernel accepts connections for a frozen server until its backlog is full, and then is as silent as a lost machine. */
async function frozenServer(queuedConnections: number): Promise<number> {
  const listener = new Program(`import { createServer } from 'node:net'
    const server = createServer().listen({ host: '127.0.0.1', port: 0, backlog: 1 }, () => {
      process.stdout.write(server.address().port + '\\n')
      process.kill(process.pid, 'SIGSTOP')
    })`)
  const port = Number(await eventually(() => listener.lines[0]))
  for (let count = 0; count < queuedConnections; count++) {
    const socket = connect(port, '127.0.0.1').on('error', () => {})
    onTestFinished(() => void socket.destroy())
    await once(socket, 'connect')
  }
  return port
}

// Linux queues one more connection than the backlog.
it.for([
  { server: 'hangs', queued: 0 },
  { server: 'is lost', queued: 2 },
])('exits after its error if the server $server', async ({ queued }) => {
  assertBuildIsFresh()
  const url = `nats://127.0.0.1:${await frozenServer(queued)}/orders`
  const { ended, output } = await runNodeInTempDir([program, 'info', url], TIMEOUT_MS)
  expect(output).toContain('Cannot connect to NATS')
  expect(ended).toBe(1)
})
