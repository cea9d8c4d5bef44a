// A tail in another process, against a hand-written one on fs.watch(), and many tails of one follower.
import assert from 'node:assert/strict'
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { closeSync, constants, openSync, writeSync } from 'node:fs'
import { open } from 'node:fs/promises'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { median, payloads, times } from '../lib/data.mjs'

const COMMITS = 200
/** Fewer, because each is followed by a pause. */
const QUIET_COMMITS = 60
const TAILS = 2000
const PREALLOCATED_BYTES = 8 * 2 ** 20

async function logWriter({ walrus, directory, after }) {
  const wal = await walrus.openWal(directory, { encoding: walrus.json() })
  after(() => wal.close())
  return batch => (batch.length === 1 ? wal.append(batch[0]) : wal.appendBatch(batch))
}

/** Appends lines durably, and then publishes the length of the file. */
async function writerByHand({ directory, after }) {
  const log = await open(join(directory, 'log'), constants.O_CREAT | constants.O_WRONLY | constants.O_DSYNC)
  const lengthFile = openSync(join(directory, 'length'), 'w')
  after(() => log.close().then(() => closeSync(lengthFile)))
  await log.write(Buffer.alloc(PREALLOCATED_BYTES))

  const length = new Float64Array(1)
  return async batch => {
    const lines = batch.map(data => `${JSON.stringify(data)}\n`).join('')
    length[0] += (await log.write(lines, length[0])).bytesWritten
    writeSync(lengthFile, length, 0, 8, 0)
  }
}

/** `pick({ delaysMs, cpuMs })` returns the figure of a round. */
function contenders({ pauseMs, perCommit, commits = COMMITS }, pick) {
  const contender = isByHand => async context => {
    const append = await (isByHand ? writerByHand(context) : logWriter(context))
    const config = { isByHand, root: context.root, directory: context.directory }
    const follower = fork(new URL('../lib/follower.mjs', import.meta.url), [JSON.stringify(config)], { execArgv: [] })
    const reply = async () => (await once(follower, 'message'))[0]
    // An exit ends this process too, which would otherwise wait for a reply forever.
    follower.on('exit', code => code === 0 || process.exit(1))
    context.after(() => follower.disconnect())
    await reply()

    async function round() {
      follower.send(commits * perCommit)
      await reply()
      const report = reply()
      const starts = []
      for (let seq = 0; seq < commits * perCommit; seq += perCommit) {
        starts.push(Number(process.hrtime.bigint()))
        await append(times(perCommit, i => ({ seq: seq + i, ...payloads.json(seq + i) })))
        if (pauseMs > 0) await sleep(pauseMs)
      }
      const { arrivals, cpuMs } = await report
      return pick({ delaysMs: starts.map((start, i) => (arrivals[i * perCommit] - start) / 1e6), cpuMs })
    }

    // One round of warm-up is too few entries for V8 to optimize the follower.
    await round()
    return round
  }
  return { 'walrus-wal': contender(false), '`fs.watch()` by hand': contender(true) }
}

/** Each step appends an entry and waits until every tail has it. The writer runs in the same process. */
const manyTails = isOnFollower => async context => {
  const { walrus, directory, after } = context
  const wal = await walrus.openWal(directory, { encoding: walrus.json() })
  after(() => wal.close())
  const log = isOnFollower ? await walrus.followWal(directory, { encoding: walrus.json() }) : wal
  after(() => log.close())
  const tails = times(context.scaled(TAILS), () => log.tail())

  return async () => {
    const data = payloads.json(wal.lastIndex)
    const received = Promise.all(tails.map(tail => tail.next()))
    await wal.append(data)
    for (const { value } of await received) assert.equal(value.data.id, data.id)
    return tails.length
  }
}

export const followers = [
  {
    name: 'follower-latency',
    title: 'From `append()` to a tail in another process, busy writer, median',
    unit: 'ms',
    target: 7,
    contenders: contenders({ pauseMs: 0, perCommit: 1 }, ({ delaysMs }) => median(delaysMs)),
  },
  {
    name: 'follower-quiet',
    title: 'From `append()` to a tail in another process, with 10 ms between appends, median',
    unit: 'ms',
    contenders: contenders({ pauseMs: 10, perCommit: 1, commits: QUIET_COMMITS }, ({ delaysMs }) => median(delaysMs)),
  },
  {
    name: 'follower-cpu',
    title: 'That tail per commit of 10 entries, with one about every 4 ms',
    unit: 'ms CPU',
    target: 4.8,
    contenders: contenders({ pauseMs: 3, perCommit: 10 }, ({ cpuMs }) => cpuMs / COMMITS),
  },
  {
    name: 'follower-tails',
    title: 'An entry for one of 2,000 tails of a follower',
    unit: 'µs CPU',
    contenders: { 'walrus-wal': manyTails(true), 'Tails of the writer': manyTails(false) },
  },
]
