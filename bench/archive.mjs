// Measures how the archive scales. Run after a build:
//
//   node bench/archive.mjs [metadata] [objects] [throughput] [memory] [--objects 1000000] [--mib 200]
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { createHash, randomFillSync } from 'node:crypto'
import { cpSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { parseArgs } from 'node:util'
import { crc32, deflateRawSync, inflateRawSync } from 'node:zlib'
import { openWal, snapshotStore } from '../dist/index.js'
import { directoryStore, restoreWal, shipWal, verifyArchive } from '../dist/ship.js'
import { SimulatedFileSystem } from '../dist/testing.js'

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: { objects: { type: 'string', default: '1000000' }, mib: { type: 'string', default: '200' } },
})
const root = mkdtempSync(join(tmpdir(), 'walrus-bench-'))

function memoryStore() {
  const objects = new Map()
  return {
    name: 'memory',
    isExclusive: true,
    objects,
    async putIfAbsent(name, bytes) {
      if (objects.has(name)) return 'exists'
      objects.set(name, bytes)
      return 'created'
    },
    get: async (name, { range } = {}) => objects.get(name)?.subarray(range?.start, range?.end),
    delete: async name => void objects.delete(name),
    list: async prefix =>
      [...objects].filter(([name]) => name.startsWith(prefix)).map(([name, { length }]) => ({ name, bytes: length })),
  }
}

async function measure(label, operation) {
  const [cpu, start] = [process.cpuUsage(), performance.now()]
  const result = await operation()
  const { user, system } = process.cpuUsage(cpu)
  console.log(
    `${label}: ${((user + system) / 1e6).toFixed(2)} s CPU, ${((performance.now() - start) / 1000).toFixed(2)} s elapsed`,
  )
  return result
}

/** Stored bytes other than segment data, with one upload per segment and no pruning. */
async function metadata() {
  const store = memoryStore()
  const wal = await openWal('/log', { fileSystem: new SimulatedFileSystem(), reserveBytes: 0 })
  const sizes = []
  let segmentBytes = 0
  for (const segments of [1000, 3000]) {
    const shipper = await shipWal(wal, store, { intervalMs: 3_600_000 })
    while (wal.lastIndex < segments) {
      await wal.rotate()
      await wal.truncateBefore(await wal.append('entry'), { keepHeld: false })
      await shipper.flush()
    }
    await shipper.close()
    segmentBytes += shipper.stats().segmentBytes
    sizes.push([...store.objects.values()].reduce((sum, { length }) => sum + length, 0) - segmentBytes)
    console.log(`${segments} segments: ${sizes.at(-1)} bytes of metadata in ${store.objects.size} objects`)
  }
  console.log(`ratio: ${(sizes[1] / sizes[0]).toFixed(2)}`)
  await wal.close()
}

/** Copies an object under another sequence number, optionally as a restore point of its own. See the archive format. */
function renumber(object, sequence, updateMetadata) {
  const header = Buffer.from(object.subarray(0, 320))
  const metadataEnd = 320 + header.readDoubleLE(216)
  let stored = object.subarray(320, metadataEnd)
  if (updateMetadata) {
    const json = inflateRawSync(stored)
      .toString()
      .replace(/"(sequence|base)":\d+/g, `"$1":${sequence}`)
    stored = deflateRawSync(json)
    header.writeDoubleLE(json.length, 200)
    header.writeDoubleLE(stored.length, 216)
    createHash('sha256').update(stored).digest().copy(header, 232)
  }
  header.writeDoubleLE(sequence, 144)
  header.writeDoubleLE(sequence, 152)
  header.writeUInt32LE(crc32(header.subarray(0, 316)), 316)
  return Buffer.concat([header, stored, object.subarray(metadataEnd)])
}

/** A small log with a long history. The old objects are generated on demand. */
async function objects() {
  const objectName = sequence => `objects/${String(sequence).padStart(16, '0')}`
  for (const count of [Math.ceil(values.objects / 10), Number(values.objects)]) {
    const fileSystem = new SimulatedFileSystem()
    const real = memoryStore()
    const wal = await openWal('/log', { fileSystem, format: 'ndjson' })
    await wal.append('entry')
    await (await shipWal(wal, real)).close()
    const template = real.objects.get(objectName(2))
    real.objects.set(objectName(count), renumber(template, count, true))
    const history = Array.from({ length: count - 3 }, (_, i) => ({ name: objectName(i + 3), bytes: template.length }))
    const store = {
      ...real,
      list: async prefix => (await real.list(prefix)).concat(prefix === 'objects/' ? history : []),
      async get(name, options) {
        const sequence = Number(name.slice('objects/'.length))
        if (sequence > 2 && sequence < count) return renumber(template, sequence, false).subarray(0, options.range?.end)
        return real.get(name, options)
      },
    }
    const restored = await measure(`${count} objects, restore`, () => restoreWal(store, '/restored', { fileSystem }))
    const report = await measure(`${count} objects, verify`, () => verifyArchive(store))
    const shipper = await measure(`${count} objects, shipper start`, () => shipWal(wal, store))
    assert.deepEqual([restored.lastIndex, report.ok, report.objects, shipper.shippedIndex], [1, true, count, 1])
    await shipper.close()
    await wal.close()
  }
  console.log(`peak RSS: ${Math.round(process.resourceUsage().maxRSS / 1024)} MiB`)
}

async function throughput() {
  const wal = await openWal(join(root, 'log'))
  const batch = Array(1024).fill(Buffer.alloc(1024, 1))
  for (let i = 0; i < 256; i++) await wal.appendBatch(batch)
  mkdirSync(join(root, 'archive'))
  const store = directoryStore(join(root, 'archive'))
  await measure('256 MiB, file copy without fsync', () =>
    cpSync(wal.directory, join(root, 'copy'), { recursive: true }),
  )
  await measure('256 MiB, ship', async () => (await shipWal(wal, store)).close())
  await measure('256 MiB, restore', () => restoreWal(store, join(root, 'restored')))
  await wal.close()
}

/** Runs the CLI in a process of its own, and returns its peak RSS in MiB. */
function peakOf(...args) {
  const cli = fileURLToPath(new URL('../dist/cli/walrus.cjs', import.meta.url))
  const probe = fileURLToPath(new URL('lib/peak-rss.cjs', import.meta.url))
  const result = join(root, 'peak')
  execFileSync(process.execPath, ['--require', probe, cli, ...args], {
    env: { ...process.env, PEAK_FILE: result },
    stdio: 'pipe',
  })
  return Math.round(Number(readFileSync(result, 'utf8')) / 1024)
}

/** The peak memory of the commands that move a large view. The second `ship` verifies the view instead of uploading it. */
async function memory() {
  const [log, archive, restored] = ['view-log', 'view-archive', 'view-restored'].map(name => join(root, name))
  const wal = await openWal(log)
  const state = randomFillSync(Buffer.alloc(Number(values.mib) * 2 ** 20))
  const { path } = await snapshotStore(join(log, 'snapshots/large')).save(wal, await wal.append('entry'), state)
  await wal.close()
  mkdirSync(archive)

  const commands = {
    'start of the CLI': ['--version'],
    ship: ['ship', log, archive, '--once'],
    'ship again': ['ship', log, archive, '--once'],
    'verify-archive --full': ['verify-archive', archive, '--full'],
    restore: ['restore', archive, restored],
  }
  for (const [label, args] of Object.entries(commands))
    console.log(`snapshot of ${values.mib} MiB, ${label}: peak RSS ${peakOf(...args)} MiB`)

  const folder = join(restored, 'snapshots/large')
  assert.ok(readFileSync(join(folder, readdirSync(folder)[0])).equals(readFileSync(path)))
}

const benchmarks = { metadata, objects, throughput, memory }
try {
  for (const name of positionals.length > 0 ? positionals : Object.keys(benchmarks)) await benchmarks[name]()
} finally {
  rmSync(root, { recursive: true })
}
