import { readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { beforeAll, describe, expect, it } from 'vitest'
import { requireRoot } from '../../helpers/machine.js'
import { assertBuildIsFresh, fromRoot } from '../../helpers/project.js'
import { execFileSync } from '../../helpers/sync-process.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

const APPENDS = 20
const STRACE = 'strace'

/** Traces the system calls that sequential appends make on the log directory. */
function traced(wanted: 'auto' | 'fsync'): { mode: string; opened: string; calls: string[] } {
  const directory = tempDirectory('syscalls')
  try {
    const trace = join(directory, 'trace')
    const watched =
      '-etrace=/^(openat|access|faccessat2?|write|pwrite64|pwritev2?|writev|fsync|fdatasync|ftruncate|rename.*|unlink.*)$'
    const strace = ['-f', '-qq', '-y', '-o', trace, watched]
    const program = [
      fromRoot('test/system/guard/syscalls.mjs'),
      fromRoot('dist/index.js'),
      join(directory, 'log'),
      wanted,
    ]
    const mode = execFileSync(STRACE, [...strace, process.execPath, ...program, String(APPENDS)])
      .toString()
      .trim()
    const lines = readFileSync(trace, 'utf8').split('\n')
    const from = lines.findIndex(line => line.includes('/trace-begins'))
    const to = lines.findIndex(line => line.includes('/trace-ends'))
    expect(from > 0 && to > from, 'the trace contains both delimiters').toBe(true)
    const opened = lines
      .slice(0, from)
      .filter(line => line.includes('.wal"') && line.includes('O_RDWR'))
      .at(-1)!
    return { mode, opened, calls: lines.slice(from + 1, to).filter(line => line.includes(directory)) }
  } finally {
    rmSync(directory, { recursive: true })
  }
}

describe('system calls per append', () => {
  beforeAll(() => {
    requireRoot(STRACE)
    return assertBuildIsFresh()
  })

  it.each(['auto', 'fsync'] as const)('are one write, plus one fdatasync without O_DSYNC: %s', wanted => {
    const { mode, opened, calls } = traced(wanted)
    const of = (call: RegExp, file: string) => calls.filter(line => call.test(line) && line.includes(file)).length
    expect(of(/ pwrite64\(/, '.wal>'), calls.join('\n')).toBe(APPENDS)
    expect(of(/ fdatasync\(/, '.wal>'), calls.join('\n')).toBe(mode === 'dsync' ? 0 : APPENDS)
    if (wanted === 'fsync') expect(opened).not.toContain('O_DSYNC')
    expect(opened).not.toContain('O_DIRECT')
    const watermarkWrites = of(/ pwrite64\(/, 'watermark>')
    expect(
      calls.filter(line => !line.includes('resumed')),
      calls.join('\n'),
    ).toHaveLength(APPENDS + watermarkWrites + (mode === 'dsync' ? 0 : APPENDS))
  })
})
