import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { ProcessWarnings } from '../../src/common/process-warnings.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { warningsIn } from '../helpers/printed.js'
import { runNode } from '../helpers/process.js'
import { assertBuildIsFresh, projectRoot } from '../helpers/project.js'

describe('a program that skips 500 entries', () => {
  async function warningsOf(logger: string, end: string): Promise<string[]> {
    assertBuildIsFresh()
    const code = `
      import { text } from 'walrus-wal'
      import { openMemoryWal } from 'walrus-wal/testing'
      const wal = await openMemoryWal({ encoding: text(), logger: ${logger} })
      await wal.appendBatch(Array(500).fill('a payload'))
      const consumer = wal.consumer('mailer')
      consumer.run(() => Promise.reject(new Error('why')), { onError: 'skip', maxRejectionsInRow: 1000 })
      await consumer.waitForCaughtUp()
      await wal.close()
      await new Promise(setImmediate)
      ${end}`
    const { ended, output } = await runNode(['--input-type=module', '-e', code], {
      cwd: projectRoot,
      timeoutMs: 60_000,
    })
    expect(ended, output).toBe(0)
    return warningsIn(output)
  }

  it.each(['', 'process.exit()'])('accounts for all of them in a few lines before it ends: %s', async end => {
    const lines = await warningsOf('undefined', end)
    expect(lines[0]).toMatch(/^entry skipped \(.+, consumer mailer\) index=1: why$/)
    expect(lines.length).toBeLessThan(6)
    expect(countEvents(lines)).toBe(500)
  })

  it('prints nothing if it has a logger', async () => {
    expect(await warningsOf('{ debug() {}, info() {}, warn() {}, error() {} }', '')).toEqual([])
  })
})

function countEvents(lines: string[]): number {
  return lines.reduce((sum, line) => sum + Number(/the last of (\d+) more/.exec(line)?.[1] ?? 1), 0)
}

describe('process warnings', () => {
  function setUp() {
    const clock = new ManualClock()
    const lines: string[] = []
    const emitWarning = vi.spyOn(process, 'emitWarning').mockImplementation(warning => {
      lines.push((warning as Error).message)
    })
    vi.spyOn(process, 'once').mockReturnThis()
    onTestFinished(() => void vi.restoreAllMocks())
    return { warnings: new ProcessWarnings(clock), clock, lines, emitWarning }
  }

  it('print each subject with its fields, and again if it becomes an error', () => {
    const { warnings, lines } = setUp()
    for (const path of ['x', 'x', 'y']) warnings.print('warn', { log: 'a', path, bytes: 7 }, 'lost')
    warnings.print('error', { directory: 'a', path: 'x' }, 'lost')
    expect(lines).toEqual(['lost (a, x) bytes=7', 'lost (a, y) bytes=7', 'lost (a, x)'])
  })

  it('count a lasting problem at growing intervals, and start over after a quiet time', () => {
    const { warnings, clock, lines } = setUp()
    for (let second = 0; second < 3600; second++) {
      if (second < 1800) warnings.print('warn', { log: 'a' }, 'lost')
      clock.advance(1000)
    }
    expect([lines.length, countEvents(lines)]).toEqual([6, 1800])

    warnings.print('warn', { log: 'a' }, 'lost')
    expect(lines).toHaveLength(7)
  })

  it('need a bounded number of lines and timers for any number of subjects', () => {
    const { warnings, clock, lines } = setUp()
    const setTimer = vi.spyOn(clock, 'setTimer')
    for (let file = 0; file < 5000; file++) warnings.print('warn', { log: 'a', path: `${file}.log` }, 'lost')
    expect(setTimer).toHaveBeenCalledTimes(11)
    clock.advance(1000)
    expect([lines.length, countEvents(lines)]).toEqual([12, 5000])

    warnings.print('warn', { log: 'a' }, 'lost something else')
    expect(lines).toHaveLength(13)
  })

  it('escape control characters, shorten long values, and omit the properties of an error', () => {
    const { warnings, lines, emitWarning } = setUp()
    const err = Object.assign(new Error(`a\u009b${'b'.repeat(100_000)}`), { headers: { authorization: 'secret' } })
    warnings.print('warn', { path: 'x\n\u001b[2J', key: '\u202e', err }, 'lost')
    expect(lines[0]).toMatch(/^lost \(x\\n\\u001b\[2J\) key=\\u202e: a\\u009b[b.]{900,1000}$/)
    expect(emitWarning.mock.lastCall![0]).toMatchObject({ name: 'WalrusWarning', cause: err })
  })
})
