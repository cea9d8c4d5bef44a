// The HTTP intake of examples/comparison and its twin on SQLite, run unchanged as whole processes. The figure is the CPU
// time of that process for each request. Every result is compared with the totals of what was sent.
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import * as fs from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { random, times } from '../lib/data.mjs'
import { freePort } from '../lib/free-port.mjs'

const STEADY_PER_SECOND = 1000
const CLIENTS = 50

const sum = numbers => numbers.reduce((total, number) => total + number, 0)

function startExample({ root, directory }, name, argument) {
  const cwd = fs.mkdtempSync(join(directory, 'run-'))
  const args = ['--disable-warning=ExperimentalWarning', join(root, `examples/comparison/${name}.ts`), argument]
  const child = spawn(process.execPath, args, { cwd, stdio: ['ignore', 'ignore', 'inherit'] })
  child.on('exit', () => assert.ok(child.killed, `${name}.ts has exited`))
  const kill = () => child.kill('SIGKILL')
  process.on('exit', kill)

  // /proc/PID/stat counts in steps of 10 ms, which is too coarse for a light load.
  const threads = `/proc/${child.pid}/task`
  const nanosecondsOf = thread => Number.parseInt(fs.readFileSync(`${threads}/${thread}/schedstat`, 'utf8'), 10)
  return {
    cpuMicroseconds: () => sum(fs.readdirSync(threads).map(nanosecondsOf)) / 1000,
    async stop() {
      process.off('exit', kill)
      kill()
      await once(child, 'exit')
      fs.rmSync(cwd, { recursive: true })
    },
  }
}

/** Calls `send` at the steady rate for as long as `shouldContinue` returns true. */
async function sendSteadily(send, shouldContinue) {
  const start = performance.now()
  for (let sent = 0; shouldContinue(); await sleep(1)) {
    const due = ((performance.now() - start) * STEADY_PER_SECOND) / 1000
    for (; sent < due && shouldContinue(); sent++) send()
  }
}

/** Uses raw sockets, because an HTTP client would cost more than the server, and could not put it under pressure. */
class OrderClients {
  #port
  #idle = []
  #totals = {}

  constructor(port) {
    this.#port = port
  }

  async send() {
    const orders = times(3, () => ({ item: `item-${random(500)}`, quantity: random(9) }))
    for (const { item, quantity } of orders) this.#totals[item] = (this.#totals[item] ?? 0) + quantity
    const body = JSON.stringify(orders)
    const headers = `Host: bench\r\nIdempotency-Key: ${randomUUID()}\r\nContent-Length: ${body.length}`

    const socket = this.#idle.pop() ?? connect(this.#port, '127.0.0.1').setNoDelay()
    socket.write(`POST /orders HTTP/1.1\r\n${headers}\r\n\r\n${body}`)
    const [response] = await once(socket, 'data') // It fits in one packet.
    assert.match(String(response), /^HTTP\/1.1 200/)
    this.#idle.push(socket)
  }

  /** Also closes the connections, which the server would drop while the other contender runs. */
  async checkTotals() {
    for (const socket of this.#idle.splice(0)) socket.destroy()
    const response = await fetch(`http://127.0.0.1:${this.#port}/totals`)
    assert.deepEqual(Object.fromEntries((await response.json()).map(row => [row.item, row.sum])), this.#totals)
  }
}

/** If the server stalls, each request waits for an earlier one, so that no more than CLIENTS are in flight. */
async function orderSteadily(clients, count) {
  const requests = []
  const sendAfter = async earlier => {
    await earlier
    await clients.send()
  }
  await sendSteadily(
    () => requests.push(sendAfter(requests.at(-CLIENTS))),
    () => requests.length < count,
  )
  await Promise.all(requests)
}

async function orderWithoutPause(clients, count) {
  let sent = 0
  const runClient = async () => {
    while (sent++ < count) await clients.send()
  }
  await Promise.all(times(CLIENTS, runClient))
}

const intake = (order, requests) => async (context, name) => {
  const port = await freePort()
  const example = startExample(context, name, String(port))
  context.after(example.stop)
  while (!(await fetch(`http://127.0.0.1:${port}/totals`).catch(() => false))) await sleep(20)

  const clients = new OrderClients(port)
  const count = context.scaled(requests)
  async function round() {
    const before = example.cpuMicroseconds()
    await order(clients, count)
    await clients.checkTotals()
    return (example.cpuMicroseconds() - before) / count
  }

  // Warm up the code for each request, and then the code for each commit.
  await orderWithoutPause(clients, context.scaled(10_000))
  await clients.checkTotals()
  await round()
  await round()
  return round
}

const workload = (program, load, setUp, title) => ({
  name: `${program}-${load}`,
  title,
  unit: 'CPU µs', // With 'µs CPU', the runner would time the process that sends the load.
  warmUpMs: 0,
  maxRounds: 3,
  skip: () => (process.platform !== 'linux' || !process.features.typescript) && 'needs Linux and Node.js 22.18',
  contenders: {
    'walrus-wal': context => setUp(context, program),
    SQLite: context => setUp(context, `${program}-sqlite`),
  },
})

export const examples = [
  workload('intake', 'steady', intake(orderSteadily, 2500), 'The HTTP intake: a request, at 1,000 a second'),
  workload('intake', 'pressure', intake(orderWithoutPause, 7500), 'The HTTP intake: a request, from 50 clients'),
]
