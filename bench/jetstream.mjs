// Compares the JetStream throughput of this build with that of another checkout, in alternating rounds. It starts the
// three servers of docs/cluster, so their ports must be free and nats-server must be on PATH.
//
//   npm run build && node bench/jetstream.mjs path/to/built/baseline [rounds]
import { spawn } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { createRequire } from 'node:module'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { connect } from '@nats-io/transport-node'

/** @typedef {import('walrus-wal').Wal<Buffer, Uint8Array | string>} Wal */

const [baseline, rounds = '5'] = process.argv.slice(2)
if (baseline === undefined) throw new Error('Usage: node bench/jetstream.mjs BASELINE_DIRECTORY [ROUNDS]')
const root = resolve(import.meta.dirname, '..')
const builds = [root, baseline].map(path => createRequire(resolve(path, 'package.json'))('walrus-wal/jetstream'))
const DATA = Buffer.alloc(256, 'x')

/** @param {number} callers @param {number} calls @param {() => Promise<unknown>} call */
function repeat(callers, calls, call) {
  const loop = async () => {
    for (let i = 0; i < calls; i++) await call()
  }
  return Promise.all(Array.from({ length: callers }, loop))
}

/** @param {Wal} wal */
async function replay(wal) {
  for await (const _ of wal.replay().chunks());
}

/** @type {[name: string, entries: number, run: (wal: Wal) => Promise<unknown>][]} */
const workloads = [
  ['one append at a time', 500, wal => repeat(1, 500, () => wal.append(DATA))],
  ['100 concurrent appends', 20_000, wal => repeat(100, 200, () => wal.append(DATA))],
  ['batches of 1,000', 100_000, wal => repeat(4, 25, () => wal.appendBatch(Array(1000).fill(DATA)))],
  ['pipeline', 100_000, wal => pipeline(Readable.from(Array(100_000).fill(DATA)), wal.writable())],
  ['replay', 220_500, replay],
]

const directory = mkdtempSync(join(tmpdir(), 'walrus-bench-'))
const servers = [1, 2, 3].map(n =>
  spawn('nats-server', ['-c', join(root, `docs/cluster/n${n}.conf`)], { cwd: directory, stdio: 'ignore' }),
)
process.on('exit', () => {
  for (const server of servers) server.kill('SIGKILL')
  rmSync(directory, { recursive: true, force: true, maxRetries: 5 })
})
const connection = await connect({ servers: '127.0.0.1:4222', waitOnFirstConnect: true })
const api = async (/** @type {string} */ call, body = '') =>
  (await connection.request(`$JS.API.STREAM.${call}`, body, { timeout: 10_000 })).string()

/** @type {{ name: string, build: number, rate: number }[]} */
const samples = []
// Round 0 warms up.
for (let round = 0; round <= Number(rounds); round++) {
  for (const build of round % 2 === 0 ? [0, 1] : [1, 0]) {
    const log = `bench-${round}-${build}`
    const wal = await builds[build].openJetStreamWal(connection, log, { durability: 'disk' })
    // A leader on another server than the client's would add a hop to only some of the samples.
    await api(`LEADER.STEPDOWN.WAL_${log}`, JSON.stringify({ placement: { preferred: connection.info?.server_name } }))
    await wal.append(DATA)
    for (const [name, entries, run] of workloads) {
      const startedAt = performance.now()
      await run(wal)
      if (round > 0) samples.push({ name, build, rate: (1000 * entries) / (performance.now() - startedAt) })
    }
    await wal.close()
    await api(`DELETE.WAL_${log}`)
  }
}
for (const [name] of workloads) {
  const [current = 0, previous = 0] = [0, 1].map(build => {
    const rates = samples.filter(sample => sample.name === name && sample.build === build).map(({ rate }) => rate)
    return rates.sort((a, b) => a - b)[rates.length >> 1]
  })
  console.log(
    `${name}: ${Math.round(current)}/s, baseline ${Math.round(previous)}/s, ratio ${(current / previous).toFixed(2)}`,
  )
}
process.exit()
