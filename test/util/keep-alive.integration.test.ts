import { spawn } from 'node:child_process'
import { rmSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { afterEach, beforeAll, beforeEach, describe, expect, it } from 'vitest'
import { assertBuildIsFresh } from '../helpers/project.js'
import { tempDirectory } from '../helpers/temp-directory.js'

const program = fileURLToPath(new URL('waiter.mjs', import.meta.url))
/** A process that survives this long is considered kept alive. */
const HELD_MS = 700
/** Exit is immediate in principle, but can be slow on a loaded machine. */
const ENDED_MS = 20_000

let directory: string
beforeEach(() => {
  directory = tempDirectory('alive')
})
afterEach(() => rmSync(directory, { recursive: true }))

/** Whether the child is still running `forMs` after it started waiting. */
async function isHeld(what: string, ref: boolean, forMs: number): Promise<boolean> {
  // Node.js warns of the unsettled await in each child that is not held.
  const child = spawn(process.execPath, ['--no-warnings', program, directory, what, `${ref}`], {
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  let output = ''
  const exited = new Promise<void>(resolve => child.once('exit', () => resolve()))
  const waiting = new Promise<void>(resolve => {
    child.stdout.on('data', data => {
      output += data
      if (output.startsWith('waiting')) resolve()
    })
  })
  await Promise.race([waiting, exited])
  await Promise.race([exited, new Promise(resolve => setTimeout(resolve, forMs))])
  const held = child.exitCode === null
  if (held) child.kill('SIGKILL')
  await exited
  return held
}

describe('process lifetime', () => {
  beforeAll(assertBuildIsFresh)
  const waits = [
    'tail',
    'tailChunks',
    'readable',
    'chunks',
    'run',
    'concurrent',
    'waitForProcessed',
    'waitForCaughtUp',
    'waitForCommit',
    'tailOfFollower',
    'readableOfFollower',
    'runOfFollower',
    'waitForCommitOfFollower',
  ]

  it.each(waits)('%s keeps the process alive unless ref is false', async what => {
    expect(await isHeld(what, true, HELD_MS)).toBe(true)
    expect(await isHeld(what, false, ENDED_MS)).toBe(false)
  })

  it.each(['nothing', 'waitThatWasAborted'])('an idle log and follower let the process exit (%s)', async what => {
    expect(await isHeld(what, true, ENDED_MS)).toBe(false)
  })
})
