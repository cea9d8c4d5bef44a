// Vitest's timeouts need the event loop. A thread ends a worker whose loop is blocked, so that the run fails and goes on.
import { Worker } from 'node:worker_threads'
import { IS_SOAK } from './tier.js'

const limitSeconds = Number(process.env['WALRUS_BLOCKED_SECONDS'] ?? (IS_SOAK ? 7200 : 300))

const program = `
  const { parentPort, workerData } = require('node:worker_threads')
  let activity = 'a test file'
  let seconds = 0
  parentPort.on('message', name => {
    activity = name ?? activity
    seconds = 0
  })
  setInterval(() => {
    if (seconds++ < workerData) return parentPort.postMessage(null)
    require('node:fs').writeSync(2, 'The event loop has been blocked for ' + workerData + ' s in ' + activity + '\\n')
    process.kill(process.pid, 'SIGKILL')
  }, 1000)`

const thread = new Worker(program, { eval: true, workerData: limitSeconds, execArgv: [] })
thread.on('message', () => thread.postMessage(null)).unref()

/** Names what the watchdog blames. */
export function setActivity(name: string): void {
  thread.postMessage(name)
}
