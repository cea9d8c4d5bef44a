import { once } from 'node:events'
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { Worker } from 'node:worker_threads'
import { expect, it } from 'vitest'
import { openBytes } from '../../helpers/open-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

const library = JSON.stringify(new URL('../../../dist/index.js', import.meta.url).href)

/** Writes 500 entries in a worker thread. Resolves to the last index or an error code. */
function inThread(directory: string): Promise<number | string> {
  const program = `
    import(${library}).then(async ({ openWal }) => {
      const { workerData, parentPort } = await import('node:worker_threads')
      const wal = await openWal(workerData, { segmentMaxBytes: 5000 })
      await Promise.all(Array.from({ length: 500 }, (_, i) => wal.append('entry ' + (i + 1))))
      await wal.close()
      parentPort.postMessage(wal.lastIndex)
    }).catch(async error => (await import('node:worker_threads')).parentPort.postMessage(error.code))`
  return new Promise((resolve, reject) => {
    const worker = new Worker(program, { eval: true, workerData: directory })
    worker.once('message', resolve).once('error', reject)
  })
}

it('runs logs in several threads, with one writer per directory', async () => {
  expect(fileURLToPath(JSON.parse(library) as string)).toContain('dist')
  const directory = tempDirectory('threads')
  try {
    const own = await openBytes(join(directory, 'main'))
    const [a, b, refused] = await Promise.all([
      inThread(join(directory, 'a')),
      inThread(join(directory, 'b')),
      inThread(join(directory, 'main')),
      own.append('in the main thread'),
    ])
    expect([a, b, refused]).toEqual([500, 500, 'WAL_LOCKED'])
    await expect(openBytes(join(directory, 'main'))).rejects.toMatchObject({ code: 'WAL_LOCKED' })
    await own.close()
    const read = await openBytes(join(directory, 'a'))
    expect((await read.getRange(1, 500)).map(entry => entry.data.toString())).toEqual(
      Array.from({ length: 500 }, (_, i) => `entry ${i + 1}`),
    )
    await read.close()
  } finally {
    rmSync(directory, { recursive: true, force: true })
  }
})

it('releases the lock if a worker is terminated during close()', async () => {
  const directory = tempDirectory('threads')
  // Emptying the lock file is the last step before the release. Saturate the libuv pool at that point.
  const program = `
    const fs = require('node:fs')
    const { pbkdf2 } = require('node:crypto')
    const { parentPort, workerData } = require('node:worker_threads')
    const { ftruncate } = fs
    fs.ftruncate = (fd, length, done) => ftruncate(fd, length, error => {
      for (let n = 0; n < 8; n++) pbkdf2('secret', 'salt', 200_000, 32, 'sha256', () => {})
      setTimeout(() => parentPort.postMessage('closing'), 10)
      done(error)
    })
    require('node:module').syncBuiltinESMExports()
    import(${library}).then(async ({ openWal }) => (await openWal(workerData)).close())`
  const worker = new Worker(program, { eval: true, workerData: directory })
  try {
    await once(worker, 'message')
    await worker.terminate()
    await (await openBytes(directory)).close()
  } finally {
    await worker.terminate()
    rmSync(directory, { recursive: true, force: true })
  }
})

it('creates no zlib stream while opening, which is unsafe if the worker is terminated', async () => {
  const directory = tempDirectory('threads')
  const program = `
    const { parentPort, workerData } = require('node:worker_threads')
    const { prototype } = require('node:stream').Transform
    Object.defineProperty(prototype, '_writeState', {
      set(value) {
        parentPort.postMessage('zlib')
        Object.defineProperty(this, '_writeState', { value })
      },
    })
    import(${library}).then(async ({ openWal }) => {
      await (await openWal(workerData)).close()
      parentPort.postMessage('closed')
    })`
  const worker = new Worker(program, { eval: true, workerData: directory })
  try {
    expect(await once(worker, 'message')).toEqual(['closed'])
  } finally {
    await worker.terminate()
    rmSync(directory, { recursive: true, force: true })
  }
})
