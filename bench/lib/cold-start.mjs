// Prints the milliseconds that a new process needs to import a store, open it and append one entry, and the
// MiB that this adds to its resident memory. With `fill`, it first writes that many entries, and then kills itself if
// `crash` is set.
// Nothing else may be imported here: a store would find node:crypto or node:stream already loaded.
import { stores } from './stores.mjs'

const { name, event, fill, crash, expectedEntries, ...options } = JSON.parse(process.argv[2])
const rssBefore = process.memoryUsage.rss()
const start = performance.now()
const store = await stores[name]({ ...options, payload: 'json' })
if (fill) {
  while (store.lastIndex() < fill) await store.appendBatch(Array(1000).fill(event))
  if (crash) process.kill(process.pid, 'SIGKILL')
}
await store.appendAlone(event)
const result = { ms: performance.now() - start, MiB: (process.memoryUsage.rss() - rssBefore) / 2 ** 20 }
if (store.lastIndex() <= expectedEntries) throw new Error(`${name} has only ${store.lastIndex()} entries`)
await store.close()
console.log(JSON.stringify(result))
