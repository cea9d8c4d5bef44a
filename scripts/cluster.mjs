// Runs examples/three-hosts/sales.ts three times on three NATS servers, and kills one of each during an upload.
import { deepStrictEqual } from 'node:assert'
import { spawn, spawnSync } from 'node:child_process'
import { randomInt } from 'node:crypto'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { constants, tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { jetstreamManager } from '@nats-io/jetstream'
import { connect } from '@nats-io/transport-node'

function fail(message) {
  console.error(message)
  process.exit(1)
}

const isOlder = (version, minimum) => version.localeCompare(minimum, 'en', { numeric: true }) < 0
const natsVersion = spawnSync('nats-server', ['--version'], { encoding: 'utf8', timeout: 30_000 }).stdout
if (isOlder(natsVersion?.match(/\d+\.\d+/)?.[0] ?? '0', '2.12'))
  fail(`This needs nats-server 2.12 or later on the PATH. Install it in one of these ways:
  brew install nats-server
  go install github.com/nats-io/nats-server/v2@latest
  download it from https://github.com/nats-io/nats-server/releases`)
if (isOlder(process.versions.node, '22.16')) fail('This needs Node.js 22.16 or later, for node:sqlite.')

// ---- Processes

for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'])
  process.on(signal, () => process.exit(128 + constants.signals[signal]))
const directory = mkdtempSync(join(tmpdir(), 'walrus-cluster-'))
const processes = new Map()
process.on('exit', () => {
  for (const child of processes.values()) child.kill('SIGKILL')
  rmSync(directory, { recursive: true, maxRetries: 10 })
})

/** Restarts the process like a supervisor, unless this script has killed it. */
function start(name, command, args) {
  const cwd = join(directory, name)
  mkdirSync(cwd, { recursive: true })
  const child = spawn(command, args, { cwd, stdio: ['ignore', 'ignore', 'inherit'] })
  child.on('exit', () => child.killed || setTimeout(start, 1000, name, command, args))
  processes.set(name, child)
}

/** Below the ports of outgoing connections, one of which could take it before a standby listens. */
let nextPort = randomInt(7000, 9900)
async function freePort() {
  const port = nextPort++
  const server = createServer().listen(port, '127.0.0.1')
  const isFree = await once(server, 'listening').catch(() => false)
  server.close()
  return isFree ? port : freePort()
}

async function retry(what, attempt) {
  const deadline = Date.now() + 120_000
  for (; ; await sleep(50)) {
    try {
      return await attempt()
    } catch (error) {
      if (Date.now() > deadline) fail(`Could not ${what} in two minutes: ${error}`)
    }
  }
}

const ports = {}
for (const name of ['n1', 'n2', 'n3']) {
  const [config, file] = [readFileSync(`docs/cluster/${name}.conf`, 'utf8'), join(directory, `${name}.conf`)]
  const anyPort = /(?<=127\.0\.0\.1:)\d+/g
  for (const port of config.match(anyPort)) ports[port] ??= await freePort()
  writeFileSync(
    file,
    config.replace(anyPort, port => ports[port]),
  )
  start(name, 'nats-server', ['-c', file, '-l', 'log'])
}
const servers = [4222, 4223, 4224].map(port => `127.0.0.1:${ports[port]}`)
console.log(`NATS servers: ${servers.join(', ')}`)

const hosts = []
const flags = ['--experimental-strip-types', '--disable-warning=ExperimentalWarning']
for (const name of ['host-1', 'host-2', 'host-3']) {
  const port = await freePort()
  hosts.push({ name, address: `127.0.0.1:${port}` })
  start(name, process.execPath, [...flags, resolve('examples/three-hosts/sales.ts'), port, ...servers])
}
console.log(`Hosts: ${hosts.map(({ address }) => address).join(', ')}`)

// ---- A client, with its own load balancer

async function request({ address }, path, options) {
  const response = await fetch(`http://${address}${path}`, options)
  const text = await response.text()
  if (!response.ok) throw new Error(`${response.status} ${text}`)
  return text
}

const findWriter = () => Promise.any(hosts.map(host => request(host, '/health').then(() => host)))

/** Each attempt sends the same key and body. Resolves with the host that has acknowledged them. */
function send(key, sales) {
  const body = sales.map(sale => `${JSON.stringify(sale)}\n`).join('')
  return retry(`send ${key}`, async () => {
    const writer = await findWriter()
    await request(writer, '/sales', { method: 'POST', headers: { 'idempotency-key': key }, body })
    return writer
  })
}

// ---- The demonstration

const flights = JSON.parse(readFileSync(new URL('../data/flights-20k.json', import.meta.resolve('vega-datasets'))))
const tickets = flights.map(flight => ({ item: `${flight.origin}-${flight.destination}` }))
const PART_SIZE = 500
const sendPart = part => send(`tickets/${part}`, tickets.slice(part * PART_SIZE, (part + 1) * PART_SIZE))

async function findNatsLeader() {
  const connection = await connect({ servers })
  try {
    const { cluster } = await (await jetstreamManager(connection)).streams.info('WAL_sales')
    if (!cluster.leader) throw new Error('an election is running')
    return { name: cluster.leader }
  } finally {
    await connection.close()
  }
}

/** Also repeats the previous part, as a client would if the kill had lost its answer. */
async function sendThroughKill(part, role, find) {
  const { name } = await retry(`find ${role}`, find)
  const killedAt = performance.now()
  processes.get(name).kill('SIGKILL')
  console.log(`Killed ${role}, ${name}.`)

  await sendPart(part - 1)
  const writer = await sendPart(part)
  console.log(
    `  Writes paused for ${((performance.now() - killedAt) / 1000).toFixed(1)} s. The writer is ${writer.name}.`,
  )
}

/** The views of every host that is running, whether it is the writer or a standby. */
function readAllTotals() {
  const running = hosts.filter(({ name }) => !processes.get(name).killed)
  const read = host => request(host, '/live').then(() => request(host, '/totals'))
  return Promise.all(running.map(host => retry(`read the totals of ${host.name}`, () => read(host).then(JSON.parse))))
}

await readAllTotals()
const { name: firstWriter } = await retry('find the writer', findWriter)
console.log(`Piping a ticket for each of ${tickets.length} real flights into ${firstWriter}, in parts.`)
for (let part = 0; part * PART_SIZE < tickets.length; part++) {
  if (part === 10) await sendThroughKill(part, 'the writer', findWriter)
  else if (part === 25) await sendThroughKill(part, 'the NATS leader', findNatsLeader)
  else await sendPart(part)
}

const expected = new Map()
for (const { item } of tickets) expected.set(item, (expected.get(item) ?? 0) + 1)
for (const { sqlite, rxjs } of await readAllTotals()) {
  deepStrictEqual(new Map(sqlite), expected)
  deepStrictEqual(new Map(rxjs), expected)
}
console.log(
  `The views of the writer and the standby match the input: ${tickets.length} sales of ${expected.size} items.`,
)
process.exit(0)
