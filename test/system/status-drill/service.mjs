// The service of the status drill. Its readers fail for as long as the file `broken` exists. It never calls health().
import { once } from 'node:events'
import fs from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { setTimeout as sleep } from 'node:timers/promises'
import { firstValueFrom, retry as retryAfter, share } from 'rxjs'
import { json, openWal, project, readModel } from 'walrus-wal'
import { forwardToHttp } from 'walrus-wal/http'
import { scanLog } from 'walrus-wal/rxjs'
import { directoryStore, shipWal } from 'walrus-wal/ship'

const home = process.argv[2]
const { readers, mode, maxBytes, stallTimeoutMs, badIndex, quote, secret } = JSON.parse(process.argv[3])

const ignore = () => {}
const logger = { debug: ignore, info: ignore, warn: ignore, error: ignore }
const retry = { minDelayMs: 20, maxDelayMs: 200 }
const holdForConsumers = readers.filter(name => name !== 'shipper')
const retention = maxBytes && { maxBytes, holdForConsumers }
const wal = await openWal(join(home, 'disk/log'), { encoding: json(), logger, retention })

const isBroken = () => fs.existsSync(join(home, 'broken'))
const refusal = () => Object.assign(new Error(quote), { request: { authorization: secret } })

function check(entries) {
  if (entries.some(({ index }) => index === badIndex) && isBroken()) throw refusal()
}

async function sleepUntilPaused() {
  do await sleep(50)
  while (wal.status !== 'paused')
}

const start = {
  consumer() {
    async function handle(entries) {
      while (mode === 'hangs' && isBroken()) await sleep(100)
      // It is slower than the writer on any machine, because it advances only while the log is paused.
      if (mode === 'slow') await sleepUntilPaused()
      check(entries)
    }
    const policy = mode === 'stops' ? {} : { onError: 'retry', retry }
    const consumer = wal.consumer('consumer', { stallTimeoutMs })
    consumer.run(handle, { chunkMaxEntries: 1, ...policy }).catch(ignore)
  },

  async http() {
    const sink = createServer((request, response) => {
      request.resume().on('end', () => response.writeHead(isBroken() ? 503 : 200).end())
    })
    await once(sink.listen(0, '127.0.0.1'), 'listening')
    const url = `http://127.0.0.1:${sink.address().port}`
    forwardToHttp(wal.consumer('http', { stallTimeoutMs }), { url, retry }).catch(ignore)
  },

  project() {
    const file = join(home, 'position')
    const stored = () => (fs.existsSync(file) ? fs.readFileSync(file, 'utf8') : null)
    function readPosition() {
      if (mode === 'unreachable' && isBroken()) throw refusal()
      return stored()
    }
    function apply(entries) {
      if (entries.previousPosition !== stored()) return false
      check(entries)
      fs.writeFileSync(`${file}.new`, entries.position)
      fs.renameSync(`${file}.new`, file)
      return true
    }
    project(wal, 'project', { readPosition, apply, retry, stallTimeoutMs }).catch(ignore)
  },

  async readModel() {
    const { DatabaseSync } = await import('node:sqlite')
    const database = new DatabaseSync(join(home, 'views.db'))
    database.exec('CREATE TABLE IF NOT EXISTS seen (entry)')
    const insert = database.prepare('INSERT INTO seen VALUES (?)')
    function apply(entry) {
      check([entry])
      insert.run(entry.index)
    }
    const view = readModel(wal, 'readModel', { database, tables: ['seen'], apply })
    view.run({ stallTimeoutMs }).catch(ignore)
  },

  async scanLog() {
    function evolve(count, _, entry) {
      check([entry])
      return count + 1
    }
    const view = scanLog(wal, 'scanLog', { initial: () => 0, evolve })
    const states = (mode === 'stops' ? view : view.pipe(retryAfter({ delay: 200 }))).pipe(share())
    states.subscribe({ error: ignore })
    await firstValueFrom(states).catch(ignore)
  },

  async shipper() {
    fs.mkdirSync(join(home, 'archive'), { recursive: true })
    const real = directoryStore(join(home, 'archive'))
    let isStarted = false
    const store = { name: real.name }
    for (const call of ['get', 'list', 'delete']) store[call] = (...args) => real[call](...args)
    store.putIfAbsent = (...args) => (isStarted && isBroken() ? Promise.reject(refusal()) : real.putIfAbsent(...args))
    const shipper = await shipWal(wal, store, { intervalMs: 200 })
    shipper.on('error', ignore)
    isStarted = true
  },
}

function* endlessRecords() {
  for (;;) yield 'x'.repeat(2000)
}

const commands = {
  async append(count = 10) {
    for (let n = 0; n < count; n++) await wal.append(`entry ${n}`)
  },

  async tryAppend() {
    await wal.append('x').catch(ignore)
    return wal.status
  },

  /** Appends until one is refused. */
  async fill() {
    const paused = once(wal, 'pause')
    while (wal.status === 'open') await Promise.race([wal.append('x'.repeat(8000)).catch(ignore), paused])
    return commands.tryAppend()
  },

  async startImport() {
    pipeline(endlessRecords(), wal.writable()).catch(ignore)
    await once(wal, 'pause')
  },

  /** Makes the descriptor of the segment read-only, so that the kernel refuses the next write. */
  breakSegment() {
    for (const fd of fs.readdirSync('/proc/self/fd').map(Number)) {
      const link = `/proc/self/fd/${fd}`
      const path = fs.existsSync(link) ? fs.readlinkSync(link) : ''
      if (!path.endsWith('.wal')) continue
      fs.closeSync(fd)
      while (fs.openSync(path, 'r') < fd);
    }
    return commands.tryAppend()
  },

  async read(index) {
    return wal.get(index).then(ignore, error => error.code)
  },

  async rotate() {
    await wal.rotate()
  },

  trim: () => wal.truncateBefore(wal.lastIndex, { keepHeld: false }),
  close: () => wal.close(),
}

for (const name of readers) await start[name]()
process.on('disconnect', () => process.exit())
process.on('message', async ([name, ...args]) => process.send({ result: await commands[name](...args) }))
process.send({})
