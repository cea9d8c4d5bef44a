// The writer process for tests on real file systems. It reports each acknowledgment on standard output, which is a pipe
// and therefore survives the failure of the disk.
import { openSync, writeSync } from 'node:fs'
import { openWal } from '../../../dist/index.js'
import { disableDsync, hasDsyncFile } from '../dsync.mjs'

const [directory, settings] = process.argv.slice(2)
const {
  options = {},
  concurrency = 4,
  entries = Infinity,
  bytes = 200,
  hoard = false,
  dsync = true,
} = JSON.parse(settings ?? '{}')
if (!dsync) disableDsync()

function takeAllDescriptors() {
  try {
    for (;;) openSync('/dev/null', 'r')
  } catch (error) {
    if (error.code !== 'EMFILE') throw error
  }
}

/** The pipe is non-blocking, and fills up if the test is slow to read it. */
function printJson(message) {
  for (;;) {
    try {
      return writeSync(1, `${JSON.stringify(message)}\n`)
    } catch (error) {
      if (error.code !== 'EAGAIN') throw error
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1)
    }
  }
}

const describe = error => ({ code: error.code, cause: error.cause?.code ?? error.cause?.errno, message: error.message })

/** The payload depends only on the index, so the test can verify it. */
export const dataOf = index => `${index}:${'x'.repeat((index * 7919) % bytes)}`

try {
  const wal = await openWal(directory, options)
  wal.on('pause', ({ error }) => printJson({ paused: describe(error) }))
  wal.on('resume', () => printJson({ resumed: true }))
  printJson({ opened: wal.lastIndex, dsync: hasDsyncFile() })
  process.on('SIGUSR2', () => void wal.resume().catch(error => printJson({ resume: describe(error) })))
  if (hoard) takeAllDescriptors()
  // A paused log does not keep the process alive, but this writer must wait for SIGUSR2.
  const waiting = setInterval(() => undefined, 1000)
  let left = entries
  const write = async () => {
    while (left-- > 0) printJson({ acknowledged: await wal.append(dataOf(wal.lastIndex + 1)) })
  }
  await Promise.all(Array.from({ length: concurrency }, write))
  clearInterval(waiting)
  printJson({ segments: wal.segments().length })
  await wal.close()
  printJson({ closed: true })
} catch (error) {
  printJson({ failed: describe(error) })
  process.exit()
}
