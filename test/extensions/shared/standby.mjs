// A worker whose work is all in onOwner. Arguments: the built package, and the log. SIGTERM closes the log.
import { pathToFileURL } from 'node:url'

const [dist, directory] = process.argv.slice(2)
const { text } = await import(pathToFileURL(`${dist}/index.js`))
const { shareWal } = await import(pathToFileURL(`${dist}/extensions/shared/index.js`))

const wal = await shareWal(directory, { encoding: text(), onOwner: () => console.log('owner') })
process.once('SIGTERM', () => wal.close())
console.log('ready')
