// Subscribes to a channel that the library created earlier, right after a garbage collection.
import { subscribe } from 'node:diagnostics_channel'

const [library, directory] = process.argv.slice(2)
const { openWal } = await import(library)
const turn = () => new Promise(resolve => setTimeout(resolve, 5))
let received = 0

const once = async name => {
  const wal = await openWal(`${directory}/${name}`)
  await wal.append('x')
  await wal.close()
}

await once('before')
await turn()
// If the channel is collected here, its finalizer runs later and removes the new channel of the same name.
globalThis.gc()
subscribe('walrus:close', () => received++)
await turn()
for (let i = 0; i < 5; i++) {
  await once(`after-${i}`)
  globalThis.gc()
  await turn()
}
console.log(received)
