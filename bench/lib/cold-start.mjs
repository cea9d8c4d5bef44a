// Prints the milliseconds that a new process needs to import a store, open it and append one entry.
// With `crashAfter`, it instead writes that many entries and kills itself.
import assert from 'node:assert/strict'
import { payloads, times } from './data.mjs'
import { stores } from './stores.mjs'

const { name, crashAfter, expectedEntries, ...options } = JSON.parse(process.argv[2])
const start = performance.now()
const store = await stores[name]({ ...options, payload: 'bytes' })
if (crashAfter) {
  while (store.lastIndex() < crashAfter) await store.appendBatch(times(1000, payloads.bytes))
  process.kill(process.pid, 'SIGKILL')
}
await store.append(payloads.bytes(0))
console.log(performance.now() - start)
assert.ok(store.lastIndex() > expectedEntries)
await store.close()
