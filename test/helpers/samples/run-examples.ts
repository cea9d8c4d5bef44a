// Runs the functions of a compiled example under a test's own workload, which replaces the part after "// Usage".
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { pathToFileURL } from 'node:url'
import { onTestFinished } from 'vitest'
import { tempDirectory } from '../temp-directory.js'

/** The child signals itself, because on a busy machine it could finish before the parent reacts. */
const REPORT = `
  let reportsLeft = Number(process.env.KILL_AFTER_REPORTS ?? Infinity)
  function report(message) {
    process.send(message)
    if (--reportsLeft === 0) process.kill(process.pid, 'SIGKILL')
  }`

/** Returns an empty directory that is removed when the test ends. */
export function workingDirectory(): string {
  const directory = tempDirectory('example')
  onTestFinished(() => rmSync(directory, { recursive: true }))
  return directory
}

/** The copy is written beside the example, so that its imports resolve. */
function replaceUsage(compiled: string, name: string, suffix: string, code: string): string {
  const [functions] = readFileSync(join(compiled, `${name}.js`), 'utf8').split('\n// Usage\n')
  const path = join(compiled, `${name}.${suffix}.js`)
  writeFileSync(path, `${functions}\n${code}`)
  return path
}

/** Imports an example's functions without running it. */
export function importExample<Module>(compiled: string, name: string): Promise<Module> {
  return import(pathToFileURL(replaceUsage(compiled, name, 'module', '')).href)
}

/** Returns the path of a program for `fork()`. The workload can use the example's functions and imports, and `report()`. */
export function writeWorkload(compiled: string, name: string, workload: string): string {
  return replaceUsage(compiled, name, 'workload', `${REPORT}\n${workload}`)
}

/** Runs a workload, which gets SIGKILL at its `count`th call of `report()`. Returns the reports. */
export async function runUntilKilled<Report>(program: string, args: string[], count: number): Promise<Report[]> {
  const env = { ...process.env, KILL_AFTER_REPORTS: String(count) }
  const child = fork(program, args, { env, execArgv: [], stdio: ['ignore', 'ignore', 'pipe', 'ipc'] })
  onTestFinished(() => void child.kill('SIGKILL'))
  const reports: Report[] = []
  child.on('message', message => reports.push(message as Report))

  const [[code, signal], errors] = await Promise.all([once(child, 'close'), text(child.stderr!)])
  if (code === 0 || reports.length < count) throw new Error(`Ended with ${code ?? signal} before the kill: ${errors}`)
  return reports
}
