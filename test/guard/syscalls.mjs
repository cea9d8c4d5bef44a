// Appends entries one at a time. The existsSync() calls delimit them in the strace output.
import { existsSync } from 'node:fs'

const [library, directory, io, appends, how] = process.argv.slice(2)
const { openWal } = await import(library)
const wal = await openWal(directory, { io })
await wal.append('clears the clean-shutdown flag')
existsSync('/trace-begins')
if (how === 'blocking') for (let i = 0; i < Number(appends); i++) wal.appendSync(`entry ${i}`)
else for (let i = 0; i < Number(appends); i++) await wal.append(`entry ${i}`)
existsSync('/trace-ends')
console.log(wal.stats().io)
await wal.close()
