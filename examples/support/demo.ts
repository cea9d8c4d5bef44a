// Scaffolding for the examples: temporary directories, local servers and simulated crashes.
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer, type RequestListener } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'

/** Creates a directory that is deleted when the process exits. */
export function tempDirectory(): string {
  const directory = mkdtempSync(join(tmpdir(), 'walrus-example-'))
  process.once('exit', () => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }))
  return directory
}

/** Starts an HTTP server on a free loopback port. */
export async function serve(listener: RequestListener): Promise<{ url: string } & Disposable> {
  const server = createServer(listener).listen(0, '127.0.0.1')
  await once(server, 'listening')
  return {
    url: `http://127.0.0.1:${(server.address() as AddressInfo).port}/`,
    [Symbol.dispose]: () => server.close().closeAllConnections(),
  }
}

/** True in a process started by `runUntilKilled()`. */
export const isChild = 'KILL_AFTER_REPORTS' in process.env
let reportsLeft = Number(process.env['KILL_AFTER_REPORTS'])

/** Runs a module in a child process that gets SIGKILL after `count` calls to `report()`. Returns the reports. */
export async function runUntilKilled<Report>(moduleUrl: string, args: string[], count: number): Promise<Report[]> {
  const child = fork(fileURLToPath(moduleUrl), args, { env: { ...process.env, KILL_AFTER_REPORTS: String(count) } })
  const reports: Report[] = []
  child.on('message', message => reports.push(message as Report))
  const [code, signal] = await once(child, 'close')
  if (code === 0 || reports.length < count) throw new Error(`The child process exited unexpectedly: ${code ?? signal}`)
  return reports
}

/** Sends progress to the parent process. Does nothing in the parent itself. */
export function report(message: unknown): void {
  if (!isChild) return
  process.send!(message)
  reportsLeft--

  // The child signals itself, because on a busy machine it could finish before the parent reacts.
  if (reportsLeft === 0) process.kill(process.pid, 'SIGKILL')
}
