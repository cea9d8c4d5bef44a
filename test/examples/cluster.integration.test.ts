// `npm run cluster`, which runs 'three-hosts/recorder.ts'.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readdirSync } from 'node:fs'
import { beforeAll, expect, it, onTestFinished } from 'vitest'
import { eventually } from '../helpers/jetstream/logs.js'
import { requireTools } from '../helpers/machine.js'
import { assertBuildIsFresh, projectRoot } from '../helpers/project.js'
import { readProjectFile } from '../helpers/project-files.js'
import { workingDirectory } from '../helpers/samples/run-examples.js'

beforeAll(() => {
  assertBuildIsFresh()
  requireTools('nats-server')
})

function startScript(variables: object = {}) {
  const temporary = workingDirectory()
  const env = { ...process.env, TMPDIR: temporary, ...variables }
  const child = spawn(process.execPath, ['scripts/cluster.mjs'], { cwd: projectRoot, env, detached: true })
  // Every server and host inherits stderr, so 'close' also proves that none of them is left.
  const ended = once(child, 'close').then(([code]) => ({ code, leftFiles: readdirSync(temporary) }))
  onTestFinished(async () => {
    child.kill()
    await ended
  })

  const script = { pid: child.pid!, output: '', ended }
  for (const stream of [child.stdout, child.stderr]) stream.on('data', text => (script.output += text))
  return script
}

it('kills the writer and the NATS leader, adds a host, checks the totals, and cleans up', {
  timeout: 240_000,
}, async () => {
  const script = startScript()
  expect(await script.ended, script.output).toEqual({ code: 0, leftFiles: [] })
  expect(script.output).toMatch(
    /are deleted.*Killed the writer.*paused for \d.*Killed the leading.*paused for \d.*Added host-4/s,
  )
  expect(script.output.match(/match the input: 8759 readings on 365 days/g)).toHaveLength(3)
  expect(script.output).toContain('The totals of host-4 match')
})

it('differs from the recorder for one machine only in how it opens the log', () => {
  const stepsAfterOpen = (path: string) => {
    const steps = /^\/\/ 2\. .*?(?=^function writeSampleFile|$(?!\n))/ms.exec(readProjectFile(path))![0]
    return steps.split('\n').filter(line => !/^\s*(\/\/|$)/.test(line))
  }
  const steps = stepsAfterOpen('examples/three-hosts/recorder.ts')
  expect(steps.join()).toContain('scanLog(')
  expect(steps).toEqual(stepsAfterOpen('examples/6-recorder.ts'))
})

it.for([
  { name: 'Ctrl-C', stop: (pid: number) => process.kill(-pid, 'SIGINT'), code: 130 },
  { name: 'a SIGTERM that its children do not get', stop: (pid: number) => process.kill(pid), code: 143 },
])('cleans up after $name', async ({ stop, code }) => {
  const script = startScript()
  await eventually(() => script.output.includes('Piping'))
  stop(script.pid)
  expect(await script.ended, script.output).toEqual({ code, leftFiles: [] })
})

it('says how to install a missing nats-server', async () => {
  const script = startScript({ PATH: workingDirectory() })
  expect(await script.ended).toEqual({ code: 1, leftFiles: [] })
  expect(script.output).toContain('brew install nats-server')
})
