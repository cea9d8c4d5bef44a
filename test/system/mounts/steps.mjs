import { spawn } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { closeSync, fsyncSync, openSync, rmSync, statfsSync, writeSync } from 'node:fs'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { verifyWal } from '../../../dist/admin.js'
import { followWal, openWal, text } from '../../../dist/index.js'

/* Usage: node steps.mjs STEP DIRECTORY. A step throws on failure and may return a label for the table. */

const quiet = { debug() {}, info() {}, warn() {}, error() {} }
const open = (directory, options) => openWal(directory, { encoding: text(), logger: quiet, ...options })

function equal(found, wanted, what) {
  if (found !== wanted) throw new Error(`${what}: ${found} instead of ${wanted}`)
}

async function fill(wal, count) {
  const from = wal.lastIndex + 1
  await Promise.all(Array.from({ length: count }, (_, i) => wal.append(`entry ${from + i}`)))
}

/** Checks that the log contains exactly the entries written by fill(). */
async function check(log, lastIndex) {
  let next = log.firstIndex
  for await (const { index, data } of log.replay()) {
    equal(index, next++, 'index')
    if (data.startsWith('entry')) equal(data, `entry ${index}`, 'data')
  }
  equal(next - 1, lastIndex, 'last index')
}

const code = error => error.code ?? error.message

async function tryOpen(directory) {
  return open(directory).then(
    async wal => {
      await wal.close()
      return 'opened'
    },
    error => code(error),
  )
}

/** Starts a writer process that prints each acknowledged index. Its output is drained so that it never blocks. */
export function writer(directory) {
  const child = spawn(process.execPath, [fileURLToPath(import.meta.url), 'write', directory], {
    stdio: ['ignore', 'pipe', 'ignore'],
  })
  const lines = createInterface(child.stdout)
  let acknowledged = 0
  let output = ''
  lines.on('line', line => {
    output = line
    if (/^\d+$/.test(line)) acknowledged = Number(line)
  })
  const until = async count => {
    while (acknowledged < count) {
      if (child.exitCode !== null) throw new Error(`the writer exited: ${output}`)
      await sleep(5)
    }
    return acknowledged
  }
  return { child, until }
}

export async function lastIndexIn(directory) {
  const wal = await open(directory)
  await check(wal, wal.lastIndex)
  await wal.close()
  const report = await verifyWal(directory)
  if (!report.ok) throw new Error(report.findings[0].message)
  return wal.lastIndex
}

export const STEPS = {
  async open(directory) {
    const wal = await open(directory)
    await fill(wal, 200)
    await wal.append('x'.repeat(300_000))
    await wal.close()
    equal(await lastIndexIn(directory), 201, 'last index')
  },
  async rotate(directory) {
    const wal = await open(directory)
    for (let i = 0; i < 20; i++) {
      await fill(wal, 10)
      await wal.rotate()
    }
    await wal.close()
    equal(await lastIndexIn(directory), 200, 'last index')
  },
  async transaction(directory) {
    const wal = await open(directory)
    const transaction = wal.transaction()
    for (let i = 1; i <= 50; i++) transaction.append(`entry ${i}`)
    await transaction.commit()
    const other = wal.transaction()
    other.append('never')
    other.rollback()
    await wal.close()
    equal(await lastIndexIn(directory), 50, 'last index')
  },
  async truncate(directory) {
    const wal = await open(directory)
    for (let i = 0; i < 5; i++) {
      await fill(wal, 20)
      await wal.rotate()
    }
    await wal.truncateBefore(30, { keepHeld: false })
    await wal.truncateAfter(70)
    await fill(wal, 5)
    await check(wal, 75)
    await wal.reset(200)
    await fill(wal, 5)
    await wal.close()
    equal(await lastIndexIn(directory), 204, 'last index')
  },
  async consumer(directory) {
    const first = await open(directory)
    await fill(first, 60)
    const consumer = first.consumer('mailer')
    for await (const chunk of consumer.chunks()) if (chunk.lastIndex >= 60) break
    await consumer.checkpoint(50)
    await first.close()
    const again = await open(directory)
    equal(again.consumer('mailer').checkpointIndex, 50, 'checkpoint')
    await again.close()
  },
  async follower(directory) {
    const { child, until } = writer(directory)
    try {
      const before = await until(1)
      const follower = await followWal(directory, { encoding: text(), logger: quiet })
      if (follower.lastIndex < before) throw new Error(`follower sees ${follower.lastIndex} of ${before} entries`)
      let seen = 0
      for await (const { index } of follower.tail({ from: 'start' })) {
        equal(index, ++seen, 'index')
        if (seen >= before + 300) break
      }
      await follower.close()
    } finally {
      child.kill('SIGKILL')
    }
  },
  async backup(directory) {
    const wal = await open(directory)
    for (let i = 0; i < 3; i++) {
      await fill(wal, 20)
      await wal.rotate()
    }
    await fill(wal, 7)
    await wal.backup(`${directory}-backup`)
    await wal.close()
    equal(await lastIndexIn(`${directory}-backup`), 67, 'last index')
  },
  async lock(directory) {
    const wal = await open(directory)
    await fill(wal, 3)
    const child = spawn(process.execPath, [fileURLToPath(import.meta.url), 'tryOpen', directory], {
      stdio: ['ignore', 'pipe', 'ignore'],
    })
    const { value } = await createInterface(child.stdout)[Symbol.asyncIterator]().next()
    await wal.close()
    equal(value, 'WAL_LOCKED', 'a second writer')
  },
  async kill(directory) {
    const { child, until } = writer(directory)
    const acknowledged = await until(300)
    child.kill('SIGKILL')
    await new Promise(resolve => child.once('close', resolve))
    const found = await lastIndexIn(directory)
    if (found < acknowledged) throw new Error(`${acknowledged} acknowledged, ${found} found`)
  },
}

async function expectResume(wal, appends, filler) {
  equal(await wal.append('no').catch(code), 'WAL_NO_SPACE', 'an append to a paused log')
  rmSync(filler)
  await wal.resume()
  await Promise.all(appends)
  await fill(wal, 10)
  await wal.close()
  equal(await lastIndexIn(wal.directory), appends.length + 10, 'last index')
}

/** With a write-back cache, ENOSPC surfaces at fsync, which fails the log until it is reopened. */
async function expectRecovery(wal, appends, filler) {
  const outcomes = await Promise.allSettled(appends)
  const rejected = outcomes.find(({ status }) => status === 'rejected')
  equal(rejected && code(rejected.reason), 'WAL_FAILED', 'an append on a full disk')
  await wal.close()
  rmSync(filler)
  const acknowledged = outcomes.filter(({ status }) => status === 'fulfilled').length
  const found = await lastIndexIn(wal.directory)
  if (found < acknowledged) throw new Error(`${acknowledged} acknowledged, ${found} found`)
  return 'WAL_FAILED'
}

/** Leaves about 4 MiB. Random bytes: some file systems compress. */
function fillUp(path, beside) {
  const file = openSync(path, 'w')
  try {
    for (;;) {
      const { bavail, bsize } = statfsSync(`${beside}`)
      const left = bavail * bsize - (4 << 20)
      if (left < 1 << 16) break
      writeSync(file, randomBytes(Math.min(left, 1 << 20)))
      fsyncSync(file)
    }
  } catch (error) {
    if (error.code !== 'ENOSPC') throw error
  } finally {
    closeSync(file)
  }
}

const PROGRAMS = {
  ...STEPS,
  async full(directory) {
    const wal = await open(directory)
    const filler = `${directory}-filler`
    fillUp(filler, directory)
    const appends = []
    const ended = new Promise(resolve => {
      wal.once('pause', resolve)
      wal.once('error', resolve)
    })
    while (wal.status === 'open' && appends.length < 4000) {
      appends.push(wal.append('y'.repeat(60_000)))
      await Promise.race([ended, appends.at(-1).catch(() => undefined)])
    }
    return wal.status === 'paused' ? expectResume(wal, appends, filler) : expectRecovery(wal, appends, filler)
  },
  tryOpen,
  async write(directory) {
    const wal = await open(directory, { rotation: { maxEntries: 100 } })
    for (;;) console.log(await wal.append(`entry ${wal.lastIndex + 1}`))
  },
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  const [, , step, directory] = process.argv
  PROGRAMS[step](directory).then(
    word => {
      console.log(word ?? 'yes')
      process.exit(0)
    },
    error => {
      console.log(`${code(error)}: ${error.message}`.slice(0, 300))
      process.exit(1)
    },
  )
}
