// Each sample that streams a log to an HTTP response must close its cursor, whenever the client leaves, and must open
// none for a request that waits behind another one.
import { readFileSync } from 'node:fs'
import { expect, it } from 'vitest'
import { runNode } from '../helpers/process.js'
import { fromRoot } from '../helpers/project.js'
import { recipeCode, writeProgram } from '../helpers/samples/programs.js'

const OPEN_LOG = `
  import * as walrus from 'walrus-wal'
  const wal = await walrus.openWal('log', { encoding: walrus.json() })`

const seatsServer = readFileSync(fromRoot('examples/event-sourced-service/seats-server.ts'), 'utf8')

/** Each program defines `handle(request, response)`. */
const PROGRAMS = {
  'the recipe for an export': `${OPEN_LOG}
    ${recipeCode('export-over-http')}
    const handle = (request, response) => sendLog(wal, request, response)`,
  'the seat reservation service': `${OPEN_LOG}
    ${seatsServer.replace(/^import .*seats\.js'$/m, '')}
    const handle = (request, response) => sendFeed(wal, request, response)`,
  'the recipe for resumable streams': `
    ${recipeCode('resumable-stream').replace(/^const wal = .*/m, OPEN_LOG)}
    const handle = (request, response) => sendSession('seat-1', request, response)`,
}

/** Prints the number of cursors that stay open after each kind of client. */
const CLIENTS = `
  import * as events from 'node:events'
  import * as http from 'node:http'
  import * as net from 'node:net'
  import * as timers from 'node:timers/promises'

  // More than a stream buffers, so that a finite read is not complete before its client leaves.
  await wal.appendBatch(Array(2000).fill({ text: 'x'.repeat(10_000) }), { key: 'seat-1' })

  let streams
  const readable = wal.readable.bind(wal)
  wal.readable = options => (streams++, readable(options))

  async function cursorsAfter({ requests, leavesEarly }) {
    streams = 0
    const arrived = []
    const server = http.createServer((...exchange) => arrived.push(exchange))
    await events.once(server.listen(0, '127.0.0.1'), 'listening')
    const client = net.connect(server.address().port, '127.0.0.1')
    client.write('GET / HTTP/1.1\\r\\nHost: localhost\\r\\n\\r\\n'.repeat(requests))
    while (arrived.length < requests) await timers.setTimeout(1)

    async function leave() {
      client.destroy()
      await new Promise(resolve => arrived[0][0].socket.once('close', resolve))
    }
    // A client leaves early while the server awaits something else, such as authentication.
    if (leavesEarly) await leave()
    const [first] = arrived.map(exchange => handle(...exchange))
    if (!leavesEarly) {
      await events.once(client, 'readable')
      if (streams > 1) console.log('a waiting request has a stream')
      await leave()
    }
    await first

    for (let polls = 0; polls < 500 && wal.stats().cursors > 0; polls++) await timers.setTimeout(10)
    server.close()
    return wal.stats().cursors
  }

  // With three requests on one connection, two responses wait for their turn.
  for (const requests of [1, 3])
    for (const leavesEarly of [false, true]) console.log(await cursorsAfter({ requests, leavesEarly }))
  await wal.close()`

it.each(Object.entries(PROGRAMS))('%s closes its cursor when a client leaves', async (_, program) => {
  const cwd = writeProgram(`${program}\n${CLIENTS}`)
  expect(await runNode(['main.mjs'], { cwd, timeoutMs: 60_000 })).toEqual({ ended: 0, output: '0\n0\n0\n0\n' })
})

// Without chunked encoding, an export that fails ends like a complete one.
it('the export of the streams guide refuses HTTP/1.0', async () => {
  const cwd = writeProgram(`${PROGRAMS['the recipe for an export']}
    import * as events from 'node:events'
    import * as http from 'node:http'
    import * as net from 'node:net'
    const server = http.createServer(handle)
    await events.once(server.listen(0, '127.0.0.1'), 'listening')
    const client = net.connect(server.address().port, '127.0.0.1')
    client.write('GET / HTTP/1.0\\r\\n\\r\\n')
    console.log(String(await events.once(client, 'data')).split(' ')[1])
    process.exit()`)
  expect(await runNode(['main.mjs'], { cwd, timeoutMs: 60_000 })).toEqual({ ended: 0, output: '505\n' })
})

it('the export takes a start, and answers with a status if it cannot begin there', async () => {
  const cwd = writeProgram(`${PROGRAMS['the recipe for an export']}
    import * as events from 'node:events'
    import * as http from 'node:http'
    for (let n = 1; n <= 5; n++) await wal.append(n)
    await wal.truncateBefore(3)
    const server = http.createServer(handle)
    await events.once(server.listen(0, '127.0.0.1'), 'listening')
    for (const query of ['', '?from=4', '?from=6', '?from=1', '?from=99', '?from=x']) {
      const response = await fetch('http://127.0.0.1:' + server.address().port + query)
      const indexes = [...(await response.text()).matchAll(/"index":(\\d+)/g)].map(match => match[1])
      console.log([response.status, ...indexes].join(' '))
    }
    process.exit()`)
  const output = '200 3 4 5\n200 4 5\n200\n410\n410\n400\n'
  expect(await runNode(['main.mjs'], { cwd, timeoutMs: 60_000 })).toEqual({ ended: 0, output })
})
