// Stores pino's lines in a log of your own. pino does not wait for its destination, so lines that are still queued are
// lost on process.exit(). End the stream and close the log first.
import { finished } from 'node:stream/promises'
import pino from 'pino'
import { openWal, text } from 'walrus-wal'

const wal = await openWal('data/audit', { encoding: text() })
// Without onInvalid, a string that was cut inside an emoji would end the stream. With it, that line is only reported.
const destination = wal.writable({ input: 'lines', onInvalid: error => console.error(error.message) })
pino(destination).info('stored before the process exits')

await finished(destination.end())
console.log(wal.lastIndex) // 1 (first run)
await wal.close()
