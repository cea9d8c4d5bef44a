// The process that the `kill` backend starts: `node child.js <job file>`.
import { once } from 'node:events'
import { openSync, readFileSync, writeSync } from 'node:fs'
import { openWal, text } from '../../../src/index.js'
import type { Job } from './kill.js'
import { appendRecord, deserialize } from './ledger.js'
import { type Backend, runPrograms } from './runner.js'

const { directory, scratch, ledger, program, state, hasResourceLimits } = deserialize<Job>(
  readFileSync(process.argv[2]!, 'utf8'),
)
const fd = openSync(ledger, 'a')
const backend: Backend = {
  scratch,
  hasResourceLimits,
  open: options => openWal(directory, { ...options, encoding: text() }),
  record(record) {
    if (!appendRecord(fd, record)) process.exit(0)
  },
}
// The parent applies resource limits and starts the kill timer once the modules are loaded.
writeSync(1, 'ready\n')
await once(process.stdin.resume(), 'end')
await runPrograms(backend, [program], state)
process.exit(0)
