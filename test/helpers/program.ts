import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { onTestFinished } from 'vitest'
import { withoutChanceWarnings } from './printed.js'
import { assertBuildIsFresh, fromRoot } from './project.js'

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

/** The distinct numbers of the lines, in the order of their first arrival. */
export const numbersOf = (lines: string[]): number[] => [...new Set(lines.map(line => JSON.parse(line).n as number))]
