import { finished } from 'node:stream/promises'
import { onTestFinished, vi } from 'vitest'
import type { PinoTransportOptions } from '../../../src/extensions/pino/index.js'
import { startTransport } from '../../../src/extensions/pino/transport.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import type { FileSystem } from '../../../src/file-system/types.js'
import { systemClock } from '../../../src/util/clock.js'
import { range } from '../../system/contract/fixture.js'
import { numbersOf } from './app.js'

export const until = (condition: () => unknown) => vi.waitUntil(condition, { timeout: 60_000, interval: 5 })
export const sortedNumbersOf = (lines: string[]) => numbersOf(lines).toSorted((a, b) => a - b)
export const countIn = (reports: string, problem: string) =>
  Array.from(reports.matchAll(new RegExp(`${problem} \\((\\d+) line`, 'g'))).reduce((sum, [, n]) => sum + Number(n), 0)

/** The transport without pino, with short delays. It exits when the test ends. */
export async function openTransport(
  options: Omit<PinoTransportOptions, 'directory'> & { directory?: string },
  fileSystem: FileSystem = new SimulatedFileSystem(),
) {
  const reports: string[] = []
  const defaults = { directory: '/logs', lingerMs: 1, exitTimeoutMs: 0, retry: { minDelayMs: 1, maxDelayMs: 20 } }
  const host = { clock: systemClock, fileSystem, print: (line: string) => void reports.push(line) }
  const stream = await startTransport({ ...defaults, ...options }, host)

  const transport = {
    stream,
    reports,
    hasReported: (text: string) => reports.some(report => report.includes(text)),
    count: (problem: string) => countIn(reports.join('\n'), problem),
    /** Resolves once the lines are flushed. */
    log(first: number, last = first, padding = 0) {
      const lines = range(first, last).map(n => `${JSON.stringify({ n, padding: 'x'.repeat(padding) })}\n`)
      return new Promise(resolve => stream.write(lines.join(''), resolve))
    },
    exit: () => finished(stream.end()),
  }
  onTestFinished(async () => void (stream.writableEnded || (await transport.exit())))
  return transport
}
