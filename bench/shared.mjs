// CPU time of a checked append through shareWal() from another process, both sides counted, against one in process.
// The log's directory is in TMPDIR.
import assert from 'node:assert/strict'
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { json, openWal } from '../dist/index.js'
import { shareWal } from '../dist/shared.js'

const CALLERS = 64
const EVENTS_PER_KEY = 20
const SAMPLES = 5

const cpuMicros = () => process.cpuUsage().user + process.cpuUsage().system
const times = (count, make) => Array.from({ length: count }, (_, i) => make(i))
const event = amount => ({ type: 'deposited', amount })
const share = directory => shareWal(directory, { encoding: json(), timeoutMs: 60_000 })

const checkedAppend = wal => (key, version) => wal.append(event(1), { key, expectedVersion: version })

/** Each returns `command(key, version)`, which resolves when the key's next event is durable. */
const stores = {
  plain: async directory => checkedAppend(await openWal(directory, { encoding: json() })),
  shared: async directory => checkedAppend(await share(directory)),
}

/** Answers each request with the CPU time since the last one. Every caller fills its own keys, one after another. */
async function work(store, directory) {
  const command = await stores[store](directory)
  let [keys, cpuBefore] = [0, 0]
  process.on('message', async ({ callers, keysEach }) => {
    async function runCaller() {
      for (const key of times(keysEach, () => `account-${process.pid}-${keys++}`))
        for (let version = 0; version < EVENTS_PER_KEY; version++) await command(key, version)
    }
    await Promise.all(times(callers, runCaller))
    process.send(-cpuBefore + (cpuBefore = cpuMicros()))
  })
  process.on('disconnect', () => process.exit())
  process.send('ready')
}

/** Starts one process for each number of callers. The first is the owner. Returns a function that takes a sample. */
async function start(store, callers, keysEach) {
  const directory = mkdtempSync(`${root}/store-`)
  const workers = []
  for (const _ of callers) {
    workers.push(fork(process.argv[1], [store, directory]))
    workers.at(-1).once('exit', code => assert.equal(code, 0))
    await once(workers.at(-1), 'message')
  }
  started.push(...workers)
  const ask = async (worker, count) => {
    worker.send({ callers: count, keysEach })
    return (await once(worker, 'message'))[0]
  }
  const sum = numbers => numbers.reduce((a, b) => a + b)
  const askAll = async counts => sum(await Promise.all(workers.map((worker, i) => ask(worker, counts[i]))))
  const idle = callers.map(() => 0)
  return async () => {
    await askAll(idle)
    const busyMicros = await askAll(callers)
    const count = sum(callers) * keysEach * EVENTS_PER_KEY
    // A process that finishes early still serves or follows the others.
    return (busyMicros + (await askAll(idle))) / count
  }
}

/** Alternates between the contenders, after one sample to warm up. */
async function measure(contenders) {
  const samples = contenders.map(() => [])
  for (let round = 0; round <= SAMPLES; round++)
    for (const [i, sample] of contenders.entries()) samples[i].push(await sample())
  for (const worker of started.splice(0)) {
    worker.disconnect()
    await once(worker, 'exit')
  }
  return samples.map(all => all.slice(1))
}

/** The median and the range. */
function summary(values, digits) {
  const sorted = values.toSorted((a, b) => a - b).map(value => value.toFixed(digits))
  return `${sorted[SAMPLES >> 1]} (${sorted[0]} to ${sorted.at(-1)})`
}

const started = []
const root = process.send ? undefined : mkdtempSync(`${tmpdir()}/walrus-bench-`)
if (process.send) await work(process.argv[2], process.argv[3])
else {
  const [local, remote] = await measure([await start('plain', [CALLERS], 20), await start('shared', [0, CALLERS], 20)])
  console.log(`Checked append, CPU µs: in process ${summary(local, 1)}, shared ${summary(remote, 1)}`)
  const ratios = remote.map((micros, i) => micros / local[i])
  console.log(`  ratio ${summary(ratios, 2)}, target at most 3`)
  rmSync(root, { recursive: true })
}
