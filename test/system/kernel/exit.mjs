// A writer that exits with appends in flight. It prints each committed index to standard output.
import { writeSync } from 'node:fs'
import { openWal } from '../../../dist/index.js'

const [directory, way, after] = process.argv.slice(2)
const BATCH = 3

const wal = await openWal(directory)
const dataOf = index => `entry ${index}`

function end() {
  if (way === 'exit') process.exit(3)
  if (way === 'throw') {
    setImmediate(() => {
      throw new Error('application error')
    })
  }
}

let isEnding = false
wal.on('commit', ({ lastIndex }) => {
  writeSync(1, `${lastIndex}\n`)
  if (lastIndex < Number(after) || isEnding) return
  isEnding = true
  end()
})

// Appends are not awaited, so some are always accepted but not yet committed.
for (let turn = 0; turn < 40 && !isEnding; turn++) {
  for (let n = 0; n < 5; n++) {
    const first = wal.lastIndex + 1
    void wal.appendBatch(Array.from({ length: BATCH }, (_, i) => dataOf(first + i)))
  }
  await new Promise(resolve => setImmediate(resolve))
}
