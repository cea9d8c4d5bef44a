// Appends until the log pauses, consumes the remaining free space, and kills itself.
import { closeSync, openSync, writeSync } from 'node:fs'
import { openWal } from '../../../dist/index.js'

const [directory, ballast, blocking] = process.argv.slice(2)

const wal = await openWal(directory, { segmentMaxBytes: 256 << 10, blocking: blocking === 'true' })
let paused = false
wal.on('pause', () => {
  paused = true
})
while (!paused) {
  wal.append(Buffer.alloc(20_000, 7)).then(
    index => writeSync(1, `${index}\n`),
    () => undefined,
  )
  await new Promise(resolve => setImmediate(resolve))
}
const fd = openSync(ballast, 'a')
for (const bytes of [1 << 20, 1 << 16, 1 << 12]) {
  try {
    while (writeSync(fd, Buffer.alloc(bytes, 7)) === bytes);
  } catch (error) {
    if (error.code !== 'ENOSPC') throw error
  }
}
closeSync(fd)
process.kill(process.pid, 'SIGKILL')
