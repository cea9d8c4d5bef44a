// A worker whose work is all in onOwner. Arguments: the built package, and the log. SIGTERM closes the log.
const [dist, directory] = process.argv.slice(2)
const { text } = await import(`${dist}/index.js`)
const { shareWal } = await import(`${dist}/shared.js`)

const wal = await shareWal(directory, { encoding: text(), onOwner: () => console.log('owner') })
process.once('SIGTERM', () => wal.close())
console.log('ready')
