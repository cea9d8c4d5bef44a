// How long keyed calls keep the event loop busy without a break, in CPU time.
import assert from 'node:assert/strict'
import { cpSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { rawJsonEncoding, serializedJson, times } from '../lib/data.mjs'
import { accountKey, cpuMs, createCrashedLog } from '../lib/event-stores.mjs'

const options = { encoding: rawJsonEncoding, sync: 'never' }

/** Garbage collection and compilation in other threads do not block. Node.js 22 and older cannot exclude them. */
function mainThreadMs() {
  if (process.threadCpuUsage === undefined) return cpuMs()
  const { user, system } = process.threadCpuUsage()
  return (user + system) / 1000
}

/** The longest event loop iteration while `operation` runs. */
export async function longestStall(operation) {
  let isRunning = true
  let longest = 0
  let previous = mainThreadMs()
  const finished = operation().finally(() => {
    isRunning = false
  })
  do {
    await nextTurn()
    const now = mainThreadMs()
    longest = Math.max(longest, now - previous)
    previous = now
  } while (isRunning)
  await finished
  return longest
}

const newKeys = segments => async context => {
  const { walrus, directory, after, scaled } = context
  const wal = await walrus.openWal(directory, options)
  after(() => wal.close())
  const data = serializedJson(0)
  for (let segment = 1; segment < scaled(segments); segment++) {
    await wal.appendEntries(times(20, i => ({ key: accountKey(20 * segment + i, 1000), data })))
    await wal.rotate()
  }
  let keys = 0
  return () => longestStall(() => Promise.all(times(1000, () => wal.append(data, { key: `order-${keys++}` }))))
}

export const stalls = [
  {
    name: 'first-keyed-append',
    title: 'Longest stall: the first keyed append after a crash in a first segment of 62 MB',
    unit: 'ms CPU',
    contenders: {
      async 'walrus-wal'({ walrus, directory, scaled }) {
        const history = { events: scaled(220_000), keys: scaled(11_000) }
        const [crashed, copy] = ['crashed', 'copy'].map(name => join(directory, name))
        await createCrashedLog(walrus, crashed, history)
        return async () => {
          rmSync(copy, { recursive: true, force: true })
          cpSync(crashed, copy, { recursive: true })
          const wal = await walrus.openWal(copy, options)
          const stall = await longestStall(() => wal.append(serializedJson(0), { key: accountKey(1, history.keys) }))
          await wal.close()
          return stall
        }
      },
    },
  },
  {
    name: 'new-keys',
    title: 'Longest stall: 1,000 new keys in a log of 5,000 segments',
    unit: 'ms CPU',
    target: 7,
    contenders: { 'walrus-wal': newKeys(5000), '2 segments': newKeys(2) },
  },
  {
    name: 'keys-page',
    title: 'Longest stall: a page of keys() in a log of 2 million keys',
    unit: 'ms CPU',
    contenders: {
      async 'walrus-wal'({ walrus, directory, after, scaled }) {
        const wal = await walrus.openWal(directory, options)
        after(() => wal.close())
        const data = Buffer.from('0')
        for (let keys = 0; keys < scaled(2_000_000); )
          await wal.appendEntries(times(5000, () => ({ key: `account-${keys++}`, data })))
        return () =>
          longestStall(async () => {
            assert.equal((await wal.keys({ after: 'account-1', limit: 100 }).toArray())[0], 'account-10')
          })
      },
    },
  },
]
