// Each copy of a running recorder must pass verification, have every entry acknowledged before it, and give exact views.
import { type ChildProcess, fork, spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import { rolldown } from 'rolldown'
import { afterAll, describe, expect, it, onTestFinished } from 'vitest'
import { verifyWal } from '../../../src/extensions/admin/index.js'
import { breakPlugin } from '../../helpers/breaks.js'
import { program } from '../../helpers/cli/shell.js'
import { runNode } from '../../helpers/process.js'
import { fromRoot } from '../../helpers/project.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { IS_SOAK } from '../../helpers/tier.js'
import { CONTROLS, type Control } from './controls.js'
import { assertExact } from './recorder.js'

const TIMEOUT_MS = IS_SOAK ? 3_600_000 : 300_000
const root = tempDirectory('drill')
afterAll(() => rmSync(root, { recursive: true }))

async function build(control?: Control): Promise<string> {
  const input = fromRoot('test/system/backup-drill/main.ts')
  const bundle = await rolldown({ input, platform: 'node', plugins: [control && breakPlugin(control)] })
  await bundle.write({ dir: root, format: 'esm', entryFileNames: 'main.mjs', chunkFileNames: '[hash].mjs' })
  await bundle.close()
  return join(root, 'main.mjs')
}

describe('on a simulated disk', { timeout: TIMEOUT_MS }, () => {
  const simulate = async (seeds: number, control?: Control) =>
    runNode([await build(control), 'simulate', String(seeds)], { cwd: root, timeoutMs: TIMEOUT_MS })

  it('a backup restores exact views after a power loss', async () => {
    const { ended, output } = await simulate(IS_SOAK ? 1000 : 20)
    expect(ended, output).toBe(0)
  })

  // A run ends at its first alarm.
  it.each(CONTROLS)('the drill fails if a backup $name', async control => {
    expect(await simulate(300, control)).toEqual({ ended: 1, output: expect.stringMatching(control.alarm) })
  })
})

async function startRecorder(main: string, directory: string) {
  const child = fork(main, ['record', directory], { execArgv: [] })
  const ended = once(child, 'close')
  async function kill() {
    child.kill('SIGKILL')
    await ended
  }
  onTestFinished(kill)
  const recorder = { child, kill, acknowledged: 0 }
  child.on('message', index => (recorder.acknowledged = index as number))
  await Promise.race([once(child, 'message'), ended])
  return recorder
}

type Disturb = (command: ChildProcess, recorder: ChildProcess) => Promise<unknown>

const DISTURBANCES: Record<string, Disturb> = {
  async 'is not disturbed'() {},
  async 'is slow'(command) {
    for (let stops = 0; stops < 20 && command.kill('SIGSTOP'); stops++) {
      await sleep(80)
      command.kill('SIGCONT')
      await sleep(2)
    }
  },
  'loses its recorder': (_, recorder) => sleep(Math.random() * 40).then(() => recorder.kill('SIGKILL')),
  'is killed and repeated': command => sleep(Math.random() * 120).then(() => command.kill('SIGKILL')),
}

async function copy(verb: string, from: string, to: string, onStarted?: (command: ChildProcess) => Promise<unknown>) {
  const command = spawn(process.execPath, [program, verb, from, to])
  const ended = Promise.all([text(command.stderr), once(command, 'close')])
  while (command.exitCode === null && !existsSync(`${to}.tmp`)) await sleep(2)
  await onStarted?.(command)
  const [output] = await ended
  expect(output).not.toContain('Warning: the log was copied')
  if (command.signalCode !== 'SIGKILL') expect(command.exitCode, output).toBe(0)
}

describe('with real processes', { timeout: TIMEOUT_MS }, () => {
  it.each(Object.entries(DISTURBANCES))('a backup that %s restores exact views', async (name, disturb) => {
    const main = await build()
    // Each round continues on the log that the previous one has restored.
    const logOf = (round: number) => join(root, `${name} ${round}`)
    for (let round = 0; round < (IS_SOAK ? 20 : 1); round++) {
      const [log, backup] = [logOf(round), `${logOf(round)}.backup`]
      const { child, kill, acknowledged } = await startRecorder(main, log)
      await copy('backup', log, backup, command => disturb(command, child))
      if (!existsSync(backup)) await copy('backup', log, backup)
      expect((await verifyWal(log)).findings.filter(({ kind }) => kind === 'snapshot')).toEqual([])
      expect(child.exitCode).toBeNull()
      await kill()

      await copy('restore', backup, logOf(round + 1))
      await assertExact(logOf(round + 1), acknowledged)
    }
  })
})
