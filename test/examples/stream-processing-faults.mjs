// Preloaded into flight-delays with --import. Kills the process at an early commit of the log in argv, not counting
// recovery. Small chunks leave work for the next run.
import * as walrus from 'walrus-wal'
import * as stores from 'walrus-wal/state-store'
import { replaceImports } from './replace-imports.mjs'

export { json } from 'walrus-wal'

replaceImports(['walrus-wal', 'walrus-wal/state-store'], import.meta.url)

const victim = process.argv[2]
let commitsLeft = Infinity

export async function openWal(directory, options) {
  const wal = await walrus.openWal(directory, options)
  return wal.on('commit', () => {
    if (directory.endsWith(`/${victim}`) && --commitsLeft === 0) process.kill(process.pid, 'SIGKILL')
  })
}

export async function openStateStore(changelog, options) {
  const store = await stores.openStateStore(changelog, options)
  return {
    close: () => store.close(),
    update: change => store.update(change),
    process(...args) {
      commitsLeft = victim === 'flights' ? 1 : 2
      return store.process(...args, { chunkMaxBytes: 8192 })
    },
  }
}
