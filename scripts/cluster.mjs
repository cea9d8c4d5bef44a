// Runs examples/three-hosts/recorder.ts on three hosts and three NATS servers. During the import, it kills the writer and
// the leading server, and adds an empty host. It then compares each remaining host's totals with the input.
import { deepStrictEqual } from 'node:assert'
import { execFileSync, spawn, spawnSync } from 'node:child_process'
import { randomInt } from 'node:crypto'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, openSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { createServer, Socket } from 'node:net'
import { constants, tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { jetstreamManager } from '@nats-io/jetstream'
import { connect } from '@nats-io/transport-node'
import { json } from 'walrus-wal'
import { followJetStreamWal } from 'walrus-wal/jetstream'

const COMPILED = resolve('build/cluster')
const RECORDER = join(COMPILED, 'three-hosts/recorder.js')
const CREATE_LOG = join(COMPILED, 'three-hosts/create-log.js')
const STREAM = 'WAL_weather'

function fail(message) {
  console.error(message)
  process.exit(1)
}

const isOlder = (version, minimum) => version.localeCompare(minimum, 'en', { numeric: true }) < 0
const natsVersion = spawnSync('nats-server', ['--version'], { encoding: 'utf8', timeout: 30_000 }).stdout
if (isOlder(natsVersion?.match(/\d+\.\d+\.\d+/)?.[0] ?? '0', '2.15.3'))
  fail(`This needs nats-server 2.15.3 or later on the PATH. Install it in one of these ways:
  brew install nats-server
  go install github.com/nats-io/nats-server/v2@latest
  download it from https://github.com/nats-io/nats-server/releases`)
if (process.platform === 'win32') fail('This needs mkfifo. On Windows, run it in WSL.')

// Before Node.js 24, the example's `await using` has to be compiled.
const tsc = ['node_modules/typescript/bin/tsc', '-p', 'examples/tsconfig.json', '--noCheck', '--outDir', COMPILED]
execFileSync(process.execPath, tsc, { stdio: 'inherit', timeout: 600_000 })

// ---- Processes

for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'])
  process.on(signal, () => process.exit(128 + constants.signals[signal]))
const directory = mkdtempSync(join(tmpdir(), 'walrus-cluster-'))
const processes = new Map()
process.on('exit', () => {
  for (const child of processes.values()) child.kill('SIGKILL')
  rmSync(directory, { recursive: true, maxRetries: 10 })
})

function start(name, command, args) {
  const cwd = join(directory, name)
  mkdirSync(cwd, { recursive: true })
  const child = spawn(command, args, { cwd, stdio: ['ignore', 'pipe', 'inherit'] })
  processes.set(name, child)
  return child
}

/** Below the ports of outgoing connections, one of which could take it before its server listens. */
let nextPort = randomInt(7000, 9900)
async function freePort() {
  const port = nextPort++
  const server = createServer().listen(port, '127.0.0.1')
  const isFree = await once(server, 'listening').catch(() => false)
  server.close()
  return isFree ? port : freePort()
}

/** Resolves with the first truthy result. Requests fail during an election, so an error only means "not yet". */
async function waitFor(what, check) {
  const deadline = Date.now() + 120_000
  for (let lastError = ''; ; await sleep(50)) {
    try {
      const result = await check()
      if (result) return result
    } catch (error) {
      lastError = error
    }
    if (Date.now() > deadline) fail(`Waited two minutes for ${what}. ${lastError}`)
  }
}

// ---- The servers

const ports = {}
for (const name of ['n1', 'n2', 'n3']) {
  const config = readFileSync(`examples/three-hosts/${name}.conf`, 'utf8')
  const anyPort = /(?<=127\.0\.0\.1:)\d+/g
  for (const port of config.match(anyPort)) ports[port] ??= await freePort()
  const file = join(directory, `${name}.conf`)
  writeFileSync(
    file,
    config.replace(anyPort, port => ports[port]),
  )
  start(name, 'nats-server', ['-c', file, '-l', 'log'])
}
const servers = [4222, 4223, 4224].map(port => `127.0.0.1:${ports[port]}`)
console.log(`NATS servers: ${servers.join(', ')}`)

// ---- The input

const csv = new URL('../data/seattle-weather-hourly-normals.csv', import.meta.resolve('vega-datasets'))
const rows = readFileSync(csv, 'utf8').trim().split('\n').slice(1)
const readings = rows.map(row => row.split(',')).map(([time, , celsius]) => ({ time: `${time}Z`, celsius: +celsius }))
const lines = readings.map(reading => `${JSON.stringify(reading)}\n`)
let sentLines = 0

/** The lines that a host must print, computed without the log. */
function expectedTotals() {
  const days = new Map()
  for (const { time, celsius } of readings) {
    const day = time.slice(0, 'YYYY-MM-DD'.length)
    days.set(day, [...(days.get(day) ?? []), celsius])
  }
  return Array.from(days, ([day, values]) => {
    const mean = values.reduce((sum, value) => sum + value) / values.length
    return `${day}: ${values.length} readings, mean ${mean.toFixed(3)} °C`
  })
}

// ---- The hosts

const hosts = new Map()

/** Each host's file is a named pipe, so that the import cannot finish before the kills. It starts at the first line. */
function startHost(name) {
  const file = join(directory, `${name}.ndjson`)
  rmSync(file, { force: true })
  execFileSync('mkfifo', [file], { timeout: 30_000 })
  // Opening it only for writing would block until the host reads it, which a standby does not.
  const input = new Socket({ fd: openSync(file, 'r+'), readable: false })
  input.write(lines.slice(0, sentLines).join(''))
  if (sentLines === lines.length) input.destroySoon()

  // Standbys and outages cause warnings, which would bury this script's report.
  const child = start(name, process.execPath, ['--no-warnings', RECORDER, file, ...servers])
  const host = { name, input, output: '', isDone: false }
  hosts.set(name, host)
  child.stdout.setEncoding('utf8').on('data', text => (host.output += text))
  child.on('close', code => {
    input.destroy()
    host.isDone = code === 0
    // On a machine that stalls, a standby can replace a live writer. A supervisor would restart that one.
    if (code !== 0 && !child.killed) setTimeout(startHost, 1000, name)
  })
}

/** Sends every host the lines up to `end`, and waits until the log has them. */
async function record(end) {
  const text = lines.slice(sentLines, end).join('')
  sentLines = end
  for (const { input } of hosts.values()) {
    if (input.destroyed) continue
    input.write(text)
    if (end === lines.length) input.destroySoon()
  }
  await waitFor(`reading ${end} to be stored`, () => log.committedIndex >= end)
}

/** A pipe holds much less than has been sent, so only the writer's has no backlog. */
function findWriter() {
  return [...hosts.values()].find(({ input }) => !input.destroyed && input.writableLength === 0)
}

async function findLeader() {
  const { cluster } = await streams.info(STREAM)
  return cluster.leader
}

/** Kills a process, and reports how long the next reading takes. */
async function kill(role, name) {
  const killedAt = performance.now()
  processes.get(name).kill('SIGKILL')
  hosts.delete(name)
  console.log(`Killed ${role}, ${name}.`)

  await record(sentLines + 1)
  console.log(`  Recording paused for ${((performance.now() - killedAt) / 1000).toFixed(1)} s.`)
}

// ---- The demonstration

const creation = start('setup', process.execPath, [CREATE_LOG, 'weather', '--max-mib', '4', ...servers])
const [exitCode] = await once(creation, 'exit')
if (exitCode !== 0) fail('Could not create the log.')

for (const name of ['host-1', 'host-2', 'host-3']) startHost(name)
const connection = await connect({ servers, waitOnFirstConnect: true, maxReconnectAttempts: -1 })
const { streams } = await jetstreamManager(connection, { checkAPI: false })
const log = await followJetStreamWal(connection, 'weather', { encoding: json() })

console.log(`Piping ${readings.length} hourly temperatures of Seattle into a log that keeps 256 KiB.`)
await record(6000)
await waitFor('retention', () => log.firstIndex > 1)
console.log(`Stored ${sentLines} readings. The first ${log.firstIndex - 1} are deleted, and remain only in the view.`)

const writer = await waitFor('a writer', findWriter)
await kill('the writer', writer.name)
await record(7000)

await kill('the leading NATS server', await waitFor('a leader', findLeader))
await record(8000)

startHost('host-4')
console.log('Added host-4, with an empty disk.')
await record(lines.length)

// The writer prints its totals and closes the log. Each standby then takes over, finds nothing new, and does the same.
for (const name of hosts.keys()) {
  await waitFor(`the totals of ${name}`, () => hosts.get(name).isDone)
  const totals = hosts.get(name).output.match(/^.* readings, mean .*$/gm)
  deepStrictEqual(totals, expectedTotals())
  deepStrictEqual(readdirSync(join(directory, name)), [])
  console.log(`The totals of ${name} match the input: ${readings.length} readings on ${totals.length} days.`)
}
process.exit(0)
