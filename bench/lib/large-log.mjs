// Prints one measurement of a large log, taken in a new process: the time to open it, the mean time of a random read,
// or the peak memory after many reads.
import assert from 'node:assert/strict'
import { random } from './data.mjs'
import { accountKey } from './event-stores.mjs'
import { importBuild } from './stores.mjs'

const { root, directory, measure, keys, eventsPerKey } = JSON.parse(process.argv[2])
const { openWal, json } = await importBuild(root)

async function meanMs(count, operation) {
  const start = performance.now()
  for (let i = 0; i < count; i++) await operation()
  return (performance.now() - start) / count
}

let wal
const openMs = await meanMs(1, async () => {
  wal = await openWal(directory, { encoding: json() })
})
const get = async () => assert.ok((await wal.get(random(wal.lastIndex))).data.type)
const readKey = async () => {
  const entries = await wal.replay({ key: accountKey(random(keys), keys) }).toArray()
  assert.equal(entries.length, eventsPerKey)
}

const measures = {
  open: () => openMs,
  get: () => meanMs(2000, get),
  key: () => meanMs(200, readKey),
  async memory() {
    await meanMs(20_000, get)
    await meanMs(2000, readKey)
    return process.resourceUsage().maxRSS / 1024
  },
}
console.log(await measures[measure]())
await wal.close()
