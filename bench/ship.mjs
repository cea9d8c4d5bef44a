// What a shipper costs, and what a restore takes, with a real S3 server on the same machine: `node bench/ship.mjs [directory]`, with versitygw on the PATH
// (docs/internals/testing.md). Builds nothing: run `npm run build` before. Figures of one run are to be compared with each other only; docs/guides/archive.md has one.
import { spawn } from 'node:child_process'
import { createHash } from 'node:crypto'
import { mkdirSync, rmSync, statfsSync } from 'node:fs'
import { open, readdir, readFile } from 'node:fs/promises'
import { Agent, request } from 'node:http'
import { createServer } from 'node:net'
import { join } from 'node:path'
import { performance } from 'node:perf_hooks'
import { setTimeout as pause } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { AwsV4Signer } from 'aws4fetch'
import { openWal } from '../dist/index.js'
import { restoreWal, s3, shipWal } from '../dist/ship.js'

const ENTRY = Buffer.alloc(256, 'walrus ')
const MIB = 1 << 20
const KEYS = { accessKeyId: 'access', secretAccessKey: 'of the benchmark' }
if (process.argv[2] === '--put') await putForEver(process.argv[3], Number(process.argv[4]))
const root = process.argv[2] ?? fileURLToPath(new URL('scratch/ship', import.meta.url))
const megabytes = Number(process.env['MEGABYTES'] ?? 1024)

rmSync(root, { recursive: true, force: true })
mkdirSync(join(root, 'store/bench'), { recursive: true })
if (statfsSync(root).type === 0x01021994) throw new Error(`${root} is a tmpfs: nothing is durable there`)
const endpoint = `http://127.0.0.1:${await freePort()}`
const server = spawn('versitygw', ['--quiet', '--port', endpoint.slice(7), 'posix', join(root, 'store')], {
  env: { ...process.env, ROOT_ACCESS_KEY: KEYS.accessKeyId, ROOT_SECRET_KEY: KEYS.secretAccessKey },
  stdio: 'ignore',
})
const store = prefix => s3({ endpoint, bucket: 'bench', prefix, credentials: KEYS })
try {
  while (!(await fetch(endpoint).catch(() => undefined))) await pause(50)
  const figures = { ...(await beside()), ...(await large()), ...(await small()) }
  const short = (_, value) => (typeof value === 'number' ? Number(value.toPrecision(3)) : value)
  console.log(JSON.stringify(figures, short, 2))
} finally {
  server.kill()
  rmSync(root, { recursive: true, force: true })
}

/**
 * A hundred appends at a time, for a while, with a shipper and without, in turn; and how far the archive is behind meanwhile. Beside it what
 * the store alone takes from them: a bare client in a process of its own stores as many bytes, which it has ready.
 */
async function beside() {
  const ratios = { shipper: [], bareClient: [] }
  const lags = []
  for (let round = 0; round < 6; round++) {
    const wal = await openWal(join(root, `beside-${round}`))
    const before = await appending(wal, 3000)
    const rates = {
      alone: () => appending(wal, 3000),
      async shipper() {
        const shipper = await shipWal(wal, store(`beside-${round}`))
        const stop = new AbortController()
        const watching = watch(shipper, lags, stop.signal)
        const rate = await appending(wal, 3000)
        stop.abort()
        await watching
        await shipper.close()
        return rate
      },
      async bareClient() {
        const given = ['--put', endpoint, Math.round(before * ENTRY.length)]
        const client = spawn(process.execPath, [process.argv[1], ...given], { stdio: 'inherit' })
        await pause(1000)
        const rate = await appending(wal, 3000)
        client.kill()
        return rate
      },
    }
    const found = {}
    // Each is the first one, the second and the third in turn: a disk is not as quick after half a minute as at first.
    for (let i = 0; i < 3; i++) {
      const name = Object.keys(rates)[(round + i) % 3]
      found[name] = await rates[name]()
    }
    for (const name of Object.keys(ratios)) ratios[name].push(found[name] / found.alone)
    await wal.close()
  }
  const besides = { appendsBesideShipper: median(ratios.shipper), appendsBesideBareClient: median(ratios.bareClient) }
  return { ...besides, lagMsMedian: median(lags), lagMsMost: Math.max(...lags) }
}

/** An object of that size every second. */
async function putForEver(endpoint, bytes) {
  const body = Buffer.alloc(bytes, 'walrus ')
  const agent = new Agent({ keepAlive: true })
  const sums = sumsOf(body)
  for (let n = 0; ; n++) {
    const next = performance.now() + 1000
    const put = await signedPut(`${endpoint}/bench/bare/${process.pid}-${n}`, { agent, sums, body })
    await put()
    await pause(Math.max(0, next - performance.now()))
  }
}

async function watch(shipper, lags, signal) {
  while (!signal.aborted) {
    await pause(100)
    lags.push(shipper.stats().lagMs)
  }
}

async function appending(wal, durationMs) {
  const begun = performance.now()
  let count = 0
  const work = async () => {
    while (performance.now() < begun + durationMs) {
      await wal.append(ENTRY)
      count++
    }
  }
  await Promise.all(Array.from({ length: 100 }, work))
  return (count * 1000) / (performance.now() - begun)
}

/**
 * A long log: shipped as it is written, then brought back. Beside it what no shipper and no restore can do without: the same objects
 * stored by a bare client, one after the other, while nothing is written, and a plain download of them.
 */
async function large() {
  const wal = await openWal(join(root, 'large'), { sync: { intervalMs: 100 } })
  const shipper = await shipWal(wal, store('large'))
  const batch = Array.from({ length: 4096 }, () => ENTRY)
  const rssBefore = process.memoryUsage().rss
  let rssMost = 0
  const begun = performance.now()
  for (let i = 0; i < megabytes; i++) {
    await wal.appendBatch(batch)
    rssMost = Math.max(rssMost, process.memoryUsage().rss)
  }
  await wal.sync()
  const appendedMbPerSecond = megabytes / ((performance.now() - begun) / 1000)
  await shipper.flush()
  const shippedMbPerSecond = megabytes / ((performance.now() - begun) / 1000)
  const { requests } = shipper.stats()
  await shipper.close()
  await wal.close()
  const barePutMbPerSecond = await upload('large')
  const ratios = []
  let restoreMs = 0
  for (let round = 0; round < 3; round++) {
    const plainMs = await download('large', join(root, 'plain'))
    restoreMs = await timed(() => restoreWal(store('large'), join(root, 'restored')))
    ratios.push(plainMs / restoreMs)
    rmSync(join(root, 'restored'), { recursive: true })
  }
  const rssGrownMb = (rssMost - rssBefore) / MIB
  const shipped = { appendedMbPerSecond, shippedMbPerSecond, barePutMbPerSecond, requests, rssGrownMb }
  return { ...shipped, restoreToDownload: median(ratios), restoreSeconds: restoreMs / 1000 }
}

/** Every object of an archive once more, under another prefix, with the same signature and sums: they are made before the clock runs. */
async function upload(prefix) {
  const directory = join(root, 'store/bench', prefix, 'objects')
  const agent = new Agent({ keepAlive: true })
  let bytes = 0
  let durationMs = 0
  for (const name of await readdir(directory)) {
    const body = await readFile(join(directory, name))
    const url = `${endpoint}/bench/${prefix}-bare/${name}`
    const sums = sumsOf(body)
    const put = await signedPut(url, { agent, sums, body })
    durationMs += await timed(put)
    bytes += body.length
  }
  agent.destroy()
  rmSync(join(root, 'store/bench', `${prefix}-bare`), { recursive: true })
  return bytes / MIB / (durationMs / 1000)
}

function sumsOf(body) {
  const digest = createHash('sha256').update(body)
  return { 'x-amz-content-sha256': digest.copy().digest('hex'), 'x-amz-checksum-sha256': digest.digest('base64') }
}

/** A request that is ready to be sent. */
async function signedPut(url, { agent, sums, body }) {
  const headers = { 'if-none-match': '*', ...sums }
  const signer = new AwsV4Signer({ method: 'PUT', url, headers, ...KEYS, service: 's3', region: 'us-east-1' })
  const signed = Object.fromEntries((await signer.sign()).headers)
  return () => putBare(url, { method: 'PUT', agent, headers: { ...signed, 'content-length': body.length } }, body)
}

function putBare(url, options, body) {
  return new Promise((resolve, reject) => {
    const sent = request(url, options, answer => {
      if (answer.statusCode !== 200) reject(new Error(`the store answered ${answer.statusCode}`))
      answer.resume().on('end', resolve)
    })
    sent.on('error', reject).end(body)
  })
}

/** Every object of an archive, six at a time, each into a file that is synced: what no restore can do without. */
async function download(prefix, directory) {
  const names = await readdir(join(root, 'store/bench', prefix, 'objects'))
  mkdirSync(directory)
  const plain = store(prefix)
  const durationMs = await timed(async () => {
    const work = async () => {
      for (let name = names.pop(); name !== undefined; name = names.pop()) {
        const file = await open(join(directory, name), 'w')
        await file.write(await plain.get(`objects/${name}`))
        await file.datasync()
        await file.close()
      }
    }
    await Promise.all(Array.from({ length: 6 }, work))
  })
  rmSync(directory, { recursive: true })
  return durationMs
}

/** The same entries, shipped in thousands of small commits, and as segments that were sealed before. */
async function small() {
  const times = []
  for (const kind of ['tail', 'sealed']) {
    const wal = await openWal(join(root, kind), { sync: 'never' })
    const shipper = kind === 'tail' ? await shipWal(wal, store(kind), { intervalMs: 5 }) : undefined
    for (let i = 0; i < 100_000; i += 100) {
      await Promise.all(Array.from({ length: 100 }, () => wal.append(ENTRY)))
      if (i % 1000 === 0) await wal.sync()
    }
    await wal.sync()
    await (shipper ?? (await shipWal(wal, store(kind)))).close()
    await wal.close()
    times.push(await timed(() => restoreWal(store(kind), join(root, `${kind}-back`))))
  }
  return { tailToSealedRestore: times[0] / times[1] }
}

async function timed(work) {
  const before = performance.now()
  await work()
  return performance.now() - before
}

function median(values) {
  return [...values].sort((a, b) => a - b)[values.length >> 1]
}

function freePort() {
  return new Promise(resolve => {
    const probe = createServer().listen(0, '127.0.0.1', () => {
      const { port } = probe.address()
      probe.close(() => resolve(port))
    })
  })
}
