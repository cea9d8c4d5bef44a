// Durable in-memory state: the store in key-value-store.ts is killed while it writes, and loses nothing.
import assert from 'node:assert/strict'
import { readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { isChild, report, runUntilKilled, tempDirectory } from '../support/demo.js'
import { openStore } from './key-value-store.js'

const keys = Array.from({ length: 20 }, (_, n) => `session-${n}`)
const valueIn = (round: number) => `${round}`.padEnd(10_000)

if (isChild) {
  const store = await openStore(process.argv[2]!)
  for (let round = 1; ; round++) {
    await Promise.all(keys.map(key => store.set(key, valueIn(round))))
    report(round)
  }
} else {
  const directory = tempDirectory()
  const rounds = 100
  await runUntilKilled(import.meta.url, [directory], rounds)
  console.log(`The store was killed after writing ${(rounds * keys.length) / 100} MB to ${keys.length} keys.`)

  const store = await openStore(directory)
  for (const key of keys) assert.equal(store.get(key), valueIn(rounds))
  await store.close()
  const files = readdirSync(directory, { recursive: true, encoding: 'utf8' })
  const bytes = files.reduce((sum, file) => sum + statSync(join(directory, file)).size, 0)
  console.log(`After a restart, every key has its last value, and the files take ${(bytes / 1e6).toFixed(1)} MB.`)
}
