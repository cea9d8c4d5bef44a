// A new consumer works off a log of flights, and the process prints its peak resident memory in MiB. Needs Linux.
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'

const { root, directory, options, expected } = JSON.parse(process.argv[2])
const { json, openWal } = await import(pathToFileURL(join(root, 'dist/index.js')))

const wal = await openWal(directory, { encoding: json() })
const consumer = wal.consumer('total')
let total = 0
async function add(entries) {
  for (const { data } of entries) total += data.distance
}
const running = consumer.run(add, options)
await consumer.waitForCaughtUp()
await consumer.close()
await running
await wal.deleteConsumer('total')
await wal.close()

assert.equal(total, expected)
console.log(/VmHWM:\s*(\d+)/.exec(readFileSync('/proc/self/status', 'latin1'))[1] / 1024)
