// Feeds a buffer in the process under test, and reports to workloads/buffer.mjs.
import { readFileSync } from 'node:fs'
import { atRandomTimes } from '../poisson.mjs'

const WARM_UP_MS = 3000

/** JSON.parse() would keep shorter names in a table, which many different ones slow down. */
export const readingAt = n => ({ sensor: `sensor-no-${n}`, celsius: (n % 400) / 10 })

/** Resolves with the number of the next reading. */
async function appendSteadily(buffer, { first, perSecond, durationMs }) {
  let next = first
  let appended
  await atRandomTimes({ perSecond, durationMs }, () => {
    appended = buffer.append(readingAt(next++))
  })
  await appended
  return next
}

function report(phase, count) {
  const { user, system } = process.cpuUsage()
  const peakMiB = Number(/VmHWM:\s+(\d+)/.exec(readFileSync('/proc/self/status', 'latin1'))[1]) / 1024
  process.send({ phase, count, cpuMicroseconds: user + system, elapsedMs: process.uptime() * 1000, peakMiB })
}

/** `buffer` has append(), and delivered(), which resolves once PostgreSQL has all that was appended. */
export async function drive(buffer) {
  process.on('disconnect', () => process.exit())
  const { backlog = 0, perSecond, durationMs } = JSON.parse(process.env.BUFFER_JOB)
  let count = backlog

  if (perSecond !== undefined) {
    const warmUp = { first: 0, perSecond, durationMs: WARM_UP_MS }
    count = await appendSteadily(buffer, warmUp)
    await buffer.delivered()
    report('start', count)
    count = await appendSteadily(buffer, { first: count, perSecond, durationMs })
  }
  await buffer.delivered()
  report('end', count)
}
