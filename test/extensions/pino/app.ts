import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { onTestFinished } from 'vitest'
import { withoutChanceWarnings } from '../../helpers/printed.js'
import { assertBuildIsFresh, fromRoot } from '../../helpers/project.js'

/** A directory inside the repository, so that its programs can import 'walrus-wal' and the development dependencies. */
export function programDirectory(): string {
  assertBuildIsFresh()
  mkdirSync(fromRoot('build'), { recursive: true })
  const directory = mkdtempSync(fromRoot('build/program-'))
  onTestFinished(() => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }))
  return directory
}

/** Starts a Node.js program that is killed when the test ends. `ended` is its exit code or signal. */
export function startProgram(cwd: string, ...args: string[]) {
  const child = spawn(process.execPath, args, { cwd })
  const ended = once(child, 'close').then(([code, signal]) => code ?? signal)
  const kill = () => {
    child.kill('SIGKILL')
    return ended
  }
  onTestFinished(async () => void (await kill()))

  const program = { child, ended, kill, stdout: '', stderr: '' }
  child.stdout.on('data', chunk => (program.stdout += chunk))
  child.stderr.on('data', chunk => (program.stderr = withoutChanceWarnings(program.stderr + chunk)))
  // A killed program does not read the rest of its input.
  child.stdin.on('error', () => {})
  return program
}

let programs = 0

/** Runs `code` with `logger`, `log(first, last, padding)`, `flush()` and `stdinEnded()`. */
export function startApp(cwd: string, options: object, code: string, transport = '{ target, options }') {
  const file = `app-${++programs}.mjs`
  const source = `
    import { once } from 'node:events'
    import pino from 'pino'
    const [target, options] = ['walrus-wal/pino', ${JSON.stringify({ directory: 'buffer', ...options })}]
    const logger = pino({ base: null, timestamp: false }, pino.transport(${transport}))
    const log = (first, last, padding = 0) => {
      for (let n = first; n <= last; n++) logger.info({ n }, 'é'.repeat(padding / 2))
    }
    const flush = () => new Promise(resolve => logger.flush(resolve))
    const stdinEnded = () => once(process.stdin.resume(), 'end')
    ${code}`
  writeFileSync(join(cwd, file), source)
  return startProgram(cwd, file)
}

/** The distinct numbers of the lines, in the order of their first arrival. */
export const numbersOf = (lines: string[]): number[] => [...new Set(lines.map(line => JSON.parse(line).n as number))]
