// Prints the milliseconds that a new process needs to import a store, open it and append one entry.
// With `crashAfter`, it instead writes that many entries and kills itself.
// Nothing else may be imported here: a store would find node:crypto or node:stream already loaded.
import { stores } from './stores.mjs'

const { name, event, crashAfter, expectedEntries, ...options } = JSON.parse(process.argv[2])
const start = performance.now()
const store = await stores[name]({ ...options, payload: 'json' })
if (crashAfter) {
  while (store.lastIndex() < crashAfter) await store.appendBatch(Array(1000).fill(event))
  process.kill(process.pid, 'SIGKILL')
}
await store.appendAlone(event)
const elapsedMs = performance.now() - start
if (store.lastIndex() <= expectedEntries) throw new Error(`${name} has only ${store.lastIndex()} entries`)
await store.close()
console.log(elapsedMs)
