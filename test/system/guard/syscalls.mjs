// Appends entries one at a time. The existsSync() calls delimit them in the strace output.
import { existsSync } from 'node:fs'
import { disableDsync, hasDsyncFile } from '../../helpers/dsync.mjs'

const [library, directory, wanted, appends] = process.argv.slice(2)
const { openWal } = await import(library)
if (wanted === 'fsync') disableDsync()
const wal = await openWal(directory)
await wal.append('clears the clean-shutdown flag')
existsSync('/trace-begins')
for (let i = 0; i < Number(appends); i++) await wal.append(`entry ${i}`)
existsSync('/trace-ends')
console.log(hasDsyncFile() ? 'dsync' : 'fsync')
await wal.close()
