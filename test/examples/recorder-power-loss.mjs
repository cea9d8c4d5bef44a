// node recorder-power-loss.mjs FILE DIRECTORY SEED
// Runs the recorder in main.mjs on a simulated disk, and cuts the power at random operations. Prints the output of the run
// that finishes. The recorder must take its file system, logger and console from `globalThis.machine`.
import { writeFileSync } from 'node:fs'
import { pathToFileURL } from 'node:url'
import { SimulatedFileSystem } from 'walrus-wal/testing'

const MAX_CUTS = 12
const MAX_OPERATIONS = 450
const logger = { debug() {}, info() {}, warn() {}, error() {} }

let seed = Number(process.argv[4])
function randomBelow(limit) {
  seed = (Math.imul(seed, 1664525) + 1013904223) >>> 0
  return Math.floor((seed / 2 ** 32) * limit)
}

/** Returns the printed lines. A run that has lost power may fail or never end. */
async function run(fileSystem, attempt) {
  const printed = []
  globalThis.machine = { fileSystem, logger, console: { log: line => printed.push(`${line}\n`) } }
  let timer
  const lostPower = new Promise(resolve => {
    timer = setInterval(() => fileSystem.crashed && resolve(), 5)
  })
  try {
    await Promise.race([import(`${pathToFileURL('main.mjs')}?${attempt}`), lostPower])
  } catch (error) {
    if (!fileSystem.crashed) throw error
  }
  clearInterval(timer)
  return printed
}

let disk = new SimulatedFileSystem({ seed })
for (let cuts = 0; cuts < MAX_CUTS; cuts++) {
  disk.crashAt(disk.operations + 1 + randomBelow(MAX_OPERATIONS))
  await run(disk, cuts)
  disk = disk.crash({ seed })
}
writeFileSync(process.stdout.fd, (await run(disk, MAX_CUTS)).join(''))
process.exit(0) // The runs that lost power have left their timers behind.
