// What a standby on the same machine costs: `node bench/standby.mjs [directory]`. Builds nothing: run `npm run build` before. Figures of one run are to be
// compared with each other only; docs/STANDBY.md has one. Both copies are on one disk here, which is the worst case; beside it, one in memory.
import { execFileSync, spawn } from 'node:child_process'
import { constants, mkdirSync, openSync, rmSync, statfsSync, write, writeSync } from 'node:fs'
import { open } from 'node:fs/promises'
import { connect, createServer } from 'node:net'
import { join } from 'node:path'
import { performance } from 'node:perf_hooks'
import { fileURLToPath } from 'node:url'
import { openWal } from '../dist/index.js'
import { serveWal, standbyWal } from '../dist/ship.js'

const SECRET = 'of the benchmark'
const ENTRY = Buffer.alloc(256, 'walrus ')
const MIB = 1 << 20
/** Linux: a copy here has a disk of its own that takes no time, so that what is left is the way there and back. */
const MEMORY = '/dev/shm/walrus-standby-bench'

if (process.argv[2] === '--standby') {
  const [, , , address, directory] = process.argv
  const standby = await standbyWal(address, directory, { secret: SECRET })
  await standby.replication.waitForLive()
  process.send?.('live')
  process.once('disconnect', () => standby.close())
} else if (process.argv[2] === '--bare') bareStandby(process.argv[3])
else await main(process.argv[2] ?? fileURLToPath(new URL('scratch/standby', import.meta.url)))

async function main(root) {
  rmSync(root, { recursive: true, force: true })
  rmSync(MEMORY, { recursive: true, force: true })
  mkdirSync(root, { recursive: true })
  if (statfsSync(root).type === 0x01021994) throw new Error(`${root} is a tmpfs: nothing is durable there`)
  const rows = []
  for (let round = 0; round < 5; round++) {
    const directory = join(root, `${round}`)
    const alone = await local(join(directory, 'local'))
    const onOneDisk = await both(join(directory, 'both'), join(directory, 'copy'))
    const inMemory = await both(join(directory, 'quick'), join(MEMORY, `${round}`))
    rows.push({
      ...{ localP50: alone.p50, localRate: alone.rate, bothP50: onOneDisk.p50, bothRate: onOneDisk.rate },
      ...{ latencyRatio: onOneDisk.p50 / alone.p50, throughputRatio: onOneDisk.rate / alone.rate },
      ...{ quickLatencyRatio: inMemory.p50 / alone.p50, quickThroughputRatio: inMemory.rate / alone.rate },
      ...(await bare(join(directory, 'bare'))),
    })
  }
  const median = name => rows.map(row => row[name]).sort((a, b) => a - b)[2]
  const catchUp = await caughtUp(join(root, 'catch-up'))
  const figures = {
    localP50Ms: median('localP50'),
    bothP50Ms: median('bothP50'),
    latencyRatio: median('latencyRatio'),
    bareLocalP50Ms: median('bareLocalP50'),
    bareBothP50Ms: median('bareBothP50'),
    bareLatencyRatio: median('bareLatencyRatio'),
    localPerSecond: median('localRate'),
    bothPerSecond: median('bothRate'),
    throughputRatio: median('throughputRatio'),
    quickLatencyRatio: median('quickLatencyRatio'),
    quickThroughputRatio: median('quickThroughputRatio'),
    ...catchUp,
  }
  console.log(
    JSON.stringify(figures, (_, value) => (typeof value === 'number' ? Number(value.toPrecision(4)) : value), 2),
  )
  rmSync(root, { recursive: true, force: true })
  rmSync(MEMORY, { recursive: true, force: true })
}

/** A writer is not new for long: before some thousand appends the compiler is not through with them, here or there. */
async function measured(wal) {
  for (let i = 0; i < 3000; i++) await wal.append(ENTRY)
  const times = []
  for (let i = 0; i < 500; i++) {
    const before = performance.now()
    await wal.append(ENTRY)
    times.push(performance.now() - before)
  }
  const until = performance.now() + 3000
  const before = performance.now()
  let count = 0
  const work = async () => {
    while (performance.now() < until) {
      await wal.append(ENTRY)
      count++
    }
  }
  await Promise.all(Array.from({ length: 100 }, work))
  return { p50: times.sort((a, b) => a - b)[250], rate: (count * 1000) / (performance.now() - before) }
}

async function local(directory) {
  const wal = await openWal(directory)
  const figures = await measured(wal)
  await wal.close()
  return figures
}

/**
 * What no pair of processes can do without: a block written and durable here, while the same block goes to another process, which writes it
 * as durably and answers with one byte. No log, no checks.
 */
async function bare(directory) {
  mkdirSync(directory)
  const child = childProcess('--bare', join(directory, 'there'))
  const socket = connect(await child.live, '127.0.0.1').setNoDelay(true)
  const fd = openDirect(join(directory, 'here'))
  const block = aligned()
  const here = i =>
    new Promise((resolve, reject) => write(fd, block, 0, 4096, i * 4096, error => (error ? reject(error) : resolve())))
  const there = () => {
    socket.write(block)
    return new Promise(resolve => socket.once('data', resolve))
  }
  const p50 = async work => {
    const times = []
    for (let i = 0; i < 550; i++) {
      const before = performance.now()
      await work(i)
      if (i >= 50) times.push(performance.now() - before)
    }
    return times.sort((a, b) => a - b)[250]
  }
  await p50(here) // The file has its length from now on, as a segment has.
  const bareLocalP50 = await p50(here)
  const bareBothP50 = await p50(i => Promise.all([there(), here(i)]))
  socket.destroy()
  await child.end()
  return { bareLocalP50, bareBothP50, bareLatencyRatio: bareBothP50 / bareLocalP50 }
}

function bareStandby(path) {
  const fd = openDirect(path)
  const block = aligned()
  for (let i = 0; i < 550; i++) writeSync(fd, block, 0, 4096, i * 4096)
  let bytes = 0
  const server = createServer(socket => {
    socket.setNoDelay(true).on('data', piece => {
      bytes += piece.length
      if (bytes % 4096 > 0) return
      writeSync(fd, block, 0, 4096, bytes - 4096)
      socket.write('.')
    })
  })
  server.listen(0, '127.0.0.1', () => process.send?.(server.address().port))
  process.once('disconnect', () => process.exit())
}

function openDirect(path) {
  return openSync(path, constants.O_RDWR | constants.O_CREAT | constants.O_DIRECT | constants.O_DSYNC)
}

/** Memory of WebAssembly begins at a page, as direct writes want it. */
function aligned() {
  return new Uint8Array(new WebAssembly.Memory({ initial: 1 }).buffer, 0, 4096)
}

function standbyProcess(address, directory) {
  return childProcess('--standby', address, directory)
}

function childProcess(...given) {
  const child = spawn(process.execPath, [fileURLToPath(import.meta.url), ...given], {
    stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
  })
  const live = new Promise((resolve, reject) => {
    child.once('message', resolve)
    child.once('exit', code => reject(new Error(`the standby ended with ${code}`)))
  })
  live.catch(() => undefined) // It ends when it is told to, long after it was live.
  return { live, end: () => new Promise(resolve => child.once('exit', resolve) && child.disconnect()) }
}

async function both(directory, copy) {
  const wal = await openWal(directory, { replicas: { acknowledge: 1 } })
  const server = await serveWal(wal, { host: '127.0.0.1', port: 0 }, { secret: SECRET })
  const standby = standbyProcess(server.address, copy)
  await standby.live
  const figures = await measured(wal)
  await standby.end()
  await server.close()
  await wal.close()
  return figures
}

/** 1 GiB that is there already, and what the disk takes of the same bytes written and synced in pieces of 4 MiB. */
async function caughtUp(directory) {
  const wal = await openWal(join(directory, 'writer'), { sync: 'never' })
  const batch = Array.from({ length: 16 }, () => Buffer.alloc(64 << 10, 'walrus '))
  for (let bytes = 0; bytes < 1024 * MIB; bytes += MIB) await wal.appendBatch(batch)
  await wal.sync()
  const diskBefore = performance.now()
  const file = await open(join(directory, 'plain'), 'w')
  const piece = Buffer.alloc(4 * MIB, 'walrus ')
  for (let bytes = 0; bytes < 1024 * MIB; bytes += piece.length) {
    await file.write(piece)
    await file.datasync()
  }
  await file.close()
  const diskMbPerSecond = 1024 / ((performance.now() - diskBefore) / 1000)
  rmSync(join(directory, 'plain'))
  execFileSync('sync')
  const server = await serveWal(wal, { host: '127.0.0.1', port: 0 }, { secret: SECRET })
  const before = performance.now()
  const standby = standbyProcess(server.address, join(directory, 'standby'))
  await standby.live
  const catchUpMbPerSecond = 1024 / ((performance.now() - before) / 1000)
  await standby.end()
  await server.close()
  await wal.close()
  return { catchUpMbPerSecond, diskMbPerSecond, catchUpToDisk: catchUpMbPerSecond / diskMbPerSecond }
}
