// How long keyed calls keep the event loop busy without a break, in CPU time.
import assert from 'node:assert/strict'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { rawJsonEncoding, serializedJson, times } from '../lib/data.mjs'
import { accountKey, copyFixture, cpuMs, createLog } from '../lib/event-stores.mjs'

const options = { encoding: rawJsonEncoding, sync: 'never' }

/** Garbage collection and compilation in other threads do not block. Node.js 22 and older cannot exclude them. */
function mainThreadMs() {
  if (process.threadCpuUsage === undefined) return cpuMs()
  const { user, system } = process.threadCpuUsage()
  return (user + system) / 1000
}

/** The longest event loop iteration while `operation` runs. */
async function longestStall(operation) {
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
    await wal.appendEntries(times(20, i => ({ key: `account-${segment}-${i}`, data })))
    await wal.rotate()
  }
  let keys = 0
  return () => longestStall(() => Promise.all(times(1000, () => wal.append(data, { key: `order-${keys++}` }))))
}

export const stalls = [
  {
    name: 'first-keyed-append',
    title: 'Longest stall: reopen a 62 MB log in its first segment and append with a key',
    unit: 'ms CPU',
    target: 30,
    contenders: {
      async 'walrus-wal'(context) {
        const { walrus, scaled } = context
        const history = { events: scaled(220_000), keys: scaled(11_000) }
        const directory = await copyFixture(context, 'first-segment', path => createLog(walrus, path, history))
        return () =>
          longestStall(async () => {
            const wal = await walrus.openWal(directory, options)
            await wal.append(serializedJson(0), { key: accountKey(1, history.keys) })
            await wal.close()
          })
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
    target: 30,
    singleRound: true,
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
