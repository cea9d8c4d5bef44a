// Appends the CPU time of each test file, with that of its child processes, to the file that WALRUS_CPU_TIMES names. Linux only.
import { appendFileSync, readFileSync } from 'node:fs'
import { afterAll, expect } from 'vitest'

const TICKS_PER_SECOND = 100
/** A worker can run several files, and loads this module anew for each. */
const worker = globalThis as { reportedTicks?: number }
const { testPath = '' } = expect.getState()

afterAll(() => {
  const fields = readFileSync('/proc/self/stat', 'utf8').split(') ').at(-1)!.split(' ')
  // utime, stime, cutime and cstime
  const ticks = fields.slice(11, 15).reduce((sum, field) => sum + Number(field), 0)
  const seconds = (ticks - (worker.reportedTicks ?? 0)) / TICKS_PER_SECOND
  worker.reportedTicks = ticks
  const name = testPath.slice(testPath.lastIndexOf('/test/') + 1)
  appendFileSync(process.env['WALRUS_CPU_TIMES']!, `${seconds}\t${process.version}\t${name}\n`)
})
