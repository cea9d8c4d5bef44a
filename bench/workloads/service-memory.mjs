// The peak memory of lib/upload-service.mjs, as a whole process. V8 grows its heap as a run goes on, so it has two lengths.
import assert from 'node:assert/strict'
import { fork } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { mkdtempSync, readFileSync } from 'node:fs'
import { get } from 'node:http'
import { connect } from 'node:net'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { times } from '../lib/data.mjs'
import { loadDatedFlights } from '../lib/records.mjs'
import { importBuild } from '../lib/stores.mjs'

const SERVICE = new URL('../lib/upload-service.mjs', import.meta.url)
const CLIENTS = 20
const LINES_PER_UPLOAD = 20

const peakMiB = status => /VmHWM:\s*(\d+)/.exec(status)[1] / 1024

async function upload(port, count) {
  const lines = loadDatedFlights().map(flight => `${JSON.stringify(flight)}\n`)
  let sent = 0
  async function client() {
    const socket = connect({ port, host: '127.0.0.1', noDelay: true })
    while (sent < count) {
      const body = times(LINES_PER_UPLOAD, () => lines[sent++ % lines.length]).join('')
      const headers = `Host: bench\r\nIdempotency-Key: ${randomUUID()}\r\nContent-Length: ${Buffer.byteLength(body)}`
      socket.write(`POST / HTTP/1.1\r\n${headers}\r\n\r\n${body}`)
      assert.match(String((await once(socket, 'data'))[0]), /^HTTP\/1.1 200 /)
    }
    socket.destroy()
  }
  await Promise.all(times(CLIENTS, client))
}

async function receiveEvents(feed, count) {
  let received = 0
  for await (const line of createInterface(feed)) if (line.startsWith('data: {"index"') && ++received === count) break
  assert.equal(received, count)
  feed.destroy()
}

async function measurePeak(name, uploads, { root, directory, scaled }) {
  const count = LINES_PER_UPLOAD * scaled(uploads)
  const service = fork(SERVICE, [name, root, mkdtempSync(join(directory, 'run-'))], { execArgv: [] })
  service.on('exit', code => assert.equal(code, 0, 'The service has failed'))
  const [port] = await once(service, 'message')
  const [feed] = await once(get(`http://127.0.0.1:${port}/feed`), 'response')
  await Promise.all([receiveEvents(feed, count), upload(port, count)])
  service.send(count)
  assert.deepEqual((await once(service, 'message'))[0], { consumed: count, viewed: count })

  const peak = peakMiB(readFileSync(`/proc/${service.pid}/status`))
  service.disconnect()
  await once(service, 'exit')
  return peak
}

const afterUploads = uploads => ({
  unit: 'MiB',
  warmUpMs: 0,
  async skip({ root }) {
    if (process.platform !== 'linux') return 'needs Linux'
    const wal = await (await importBuild(root, 'testing')).openMemoryWal()
    await wal.close()
    return !('atomicWritable' in wal) && 'needs atomicWritable()'
  },
  contenders: {
    'walrus-wal': context => () => measurePeak('walrus-wal', uploads, context),
    SQLite: context => () => measurePeak('SQLite', uploads, context),
  },
})

export const serviceMemory = {
  name: 'service-memory',
  title: 'Peak memory of a whole service with a view, a consumer and a feed, after 5,000 uploads',
  ...afterUploads(5000),
}

export const longServiceMemory = {
  name: 'service-memory-long',
  title: 'The same after 40,000 uploads',
  maxRounds: 2,
  ...afterUploads(40_000),
}
