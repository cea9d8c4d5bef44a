// Usage: npm run soak -- rig [--jobs 2] [scenario ...]
// Attacks a log, its consumers and its view on three real NATS servers, and judges them with an oracle. Without a name,
// it runs every scenario and both controls. It needs Linux, root, and scripts/install-test-tools.sh --soak.
// To run it on the next release of NATS, set NATS_SERVER=nats-server-next.
//
// Each scenario has its own network, mounts and processes, and one with `hasDisks` takes three loop devices.
// What happened is in build/rig/logs/<scenario>, beside the logs of the servers.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { closeSync, mkdirSync, openSync, readFileSync, rmSync } from 'node:fs'
import { delimiter, resolve } from 'node:path'
import { fileURLToPath } from 'node:url'
import { parseArgs } from 'node:util'
import { SCENARIOS } from './scenarios.js'

const PROGRAM = fileURLToPath(new URL('one.js', import.meta.url))
const NAMESPACES = ['--net', '--mount', '--pid', '--mount-proc', '--fork', '--kill-child']
/** Linux creates eight loop devices by default. */
const MAX_JOBS_WITH_DISKS = 2

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: { jobs: { type: 'string', default: '2' } },
})
const waiting = positionals.length > 0 ? positionals : Object.keys(SCENARIOS)
const jobs = Number(values.jobs)
if (!(Number.isInteger(jobs) && jobs > 0) || waiting.some(name => !Object.hasOwn(SCENARIOS, name))) {
  console.error(`Usage: npm run soak -- rig [--jobs 2] [${Object.keys(SCENARIOS).join('|')}]...`)
  process.exit(2)
}

process.env['PATH'] = `${resolve('build/tools')}${delimiter}${process.env['PATH']}`
const interrupt = new AbortController()
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => interrupt.abort())

async function runScenario(name: string): Promise<void> {
  const directory = `build/rig/logs/${name}`
  rmSync(directory, { recursive: true, force: true })
  mkdirSync(directory, { recursive: true })
  const log = `${directory}/rig.log`
  const fd = openSync(log, 'w')
  const startedAt = performance.now()
  const child = spawn('unshare', [...NAMESPACES, process.execPath, PROGRAM, name, directory], {
    stdio: ['ignore', fd, fd],
    signal: interrupt.signal,
    killSignal: 'SIGKILL',
  })
  closeSync(fd)
  const [code] = await once(child, 'exit')

  const lines = readFileSync(log, 'utf8').trimEnd().split('\n')
  const seconds = Math.round((performance.now() - startedAt) / 1000)
  console.log(`${name} ${code === 0 ? 'passed' : 'FAILED'} after ${seconds} s`)
  console.log(code === 0 ? lines.at(-1) : lines.join('\n'))
  if (code !== 0) process.exitCode = 1
}

const running = new Map<string, Promise<unknown>>()
const hasDisks = (name: string) => SCENARIOS[name]!.hasDisks === true
while (waiting.length > 0 || running.size > 0) {
  // Those with disks go first, because they cannot all run at the end.
  const hasFreeDisks = [...running.keys()].filter(hasDisks).length < MAX_JOBS_WITH_DISKS
  const name = (hasFreeDisks ? waiting.find(hasDisks) : undefined) ?? waiting.find(name => !hasDisks(name))
  if (name === undefined || running.size >= jobs || running.has(name)) {
    await Promise.race(running.values())
    continue
  }
  waiting.splice(waiting.indexOf(name), 1)
  const finished = runScenario(name).then(() => running.delete(name))
  running.set(name, finished)
}
