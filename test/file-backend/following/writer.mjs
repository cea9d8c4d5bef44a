// Appends to the log in the given directory until killed, printing each acknowledged index.
import { openWal, text } from '../../../dist/index.js'

const [directory] = process.argv.slice(2)
const wal = await openWal(directory, { encoding: text(), rotation: { maxEntries: 50 } })

for (;;) process.stdout.write(`${await wal.append(`entry ${wal.lastIndex + 1}`)}\n`)
