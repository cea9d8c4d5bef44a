// Usage: node main.mjs STORE DIRECTORY RECORDS_FILE ROOT
// For each input line "JOB MS LIMIT", runs that job until the time or the number of records is reached, and prints
// "RECORDS CPU_MS", where the CPU time starts before the log is opened. main.go does the same for the logs in Go.
// If AS_JSON is set, reads parse each record.
import { readFileSync } from 'node:fs'
import { createInterface } from 'node:readline'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { random, times } from '../data.mjs'
import { libraries, logStores, parse } from './stores.mjs'

const CALLERS = 64
const [name, directory, recordsFile, root] = process.argv.slice(2)
const records = Array.from(readFileSync(recordsFile, 'utf8').split('\n'), line => Buffer.from(line))
const recordAt = offset => records[offset % records.length]
const isJson = Boolean(process.env.AS_JSON)
const titles = isJson ? records.map(record => parse(record).Title) : []
const library = await libraries[name](root)
const cpuAtStart = process.cpuUsage()
const log = await logStores[name](directory, library, { isJson })

const round = { count: 0, limit: 0, deadline: 0 }
const isOver = () => round.count >= round.limit || performance.now() > round.deadline
/** The number of records that `verify` has found. */
let stored = 0

const writeOne = record => log.write([record])

/** Returns a function that writes the records that have arrived during one write together in the next. */
function writeInGroups() {
  const waiting = []
  let written = Promise.resolve()
  return record => {
    if (waiting.push(record) === 1) written = written.then(nextTurn).then(() => log.write(waiting.splice(0)))
    return written
  }
}

function appendFrom(callers, append) {
  async function caller() {
    while (!isOver()) await append(recordAt(round.count++))
  }
  return Promise.all(times(callers, caller))
}

function* batchesOf(size) {
  while (!isOver()) yield times(size, () => recordAt(round.count++))
}

async function writeBatches(size) {
  for (const batch of batchesOf(size)) await log.write(batch)
}

/** Comparing all bytes would cost more than the fastest reads. */
function spotCheck(offset, data) {
  const record = recordAt(offset)
  const nearEnd = record.length - 5
  if (data.length !== record.length || data[20] !== record[20] || data[nearEnd] !== record[nearEnd])
    throw new Error(`${name}: record ${offset} is wrong`)
}

function checkTitle(offset, movie) {
  if (movie.Title !== titles[offset % titles.length]) throw new Error(`${name}: record ${offset} is wrong`)
}

const jobs = {
  lone: () => appendFrom(1, log.append ?? writeOne),
  callers: () => appendFrom(CALLERS, log.append ?? writeOne),
  grouped: () => appendFrom(CALLERS, log.append ?? writeInGroups()),
  batches: () => writeBatches(1000),
  bulk: () => (log.pipe ? log.pipe(batchesOf(1000)) : writeBatches(10_000)),
  async verify() {
    await log.replay(data => {
      const bytes = isJson ? Buffer.from(JSON.stringify(data)) : data
      if (!recordAt(round.count++).equals(bytes)) throw new Error(`${name}: record ${round.count - 1} is wrong`)
    }, isOver)
    stored = round.count
    await log.prepareGets?.()
  },
  pass: () => log.replay(data => spotCheck(round.count++, data), isOver),
  json: () => log.replay(movie => checkTitle(round.count++, movie)),
  loop: () => log.replayEntries(data => spotCheck(round.count++, data)),
  async replay() {
    while (!isOver()) await log.replay(data => spotCheck(round.count++ % stored, data), isOver)
  },
  async get() {
    for (; !isOver(); round.count += CALLERS) {
      const pending = []
      for (let i = 0; i < CALLERS; i++) {
        const offset = random(stored) - 1
        const read = log.get(offset)
        if (read instanceof Promise) pending.push(read.then(data => spotCheck(offset, data)))
        else spotCheck(offset, read)
      }
      await Promise.all(pending)
    }
  },
}

for await (const line of createInterface(process.stdin)) {
  const [job, ms, limit] = line.split(' ')
  Object.assign(round, { count: 0, limit: Number(limit), deadline: performance.now() + Number(ms) })
  await jobs[job]()
  const { user, system } = process.cpuUsage(cpuAtStart)
  console.log(`${round.count} ${(user + system) / 1000}`)
}
await log.close()
process.exit()
