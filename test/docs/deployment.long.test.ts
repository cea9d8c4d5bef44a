import { mkdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { CAN_SHARE } from '../helpers/platform.js'
import { runNode } from '../helpers/process.js'
import { sample, writeProgram } from '../helpers/samples/programs.js'

/** Like the standalone server of Next.js, it runs in a folder that each build replaces. */
function nextProject() {
  const project = writeProgram(`
    process.env['EVENTS_DIRECTORY'] = process.argv[2]
    ${sample('operations/deployment.md', 'function getWal(')}
    const wal = await getWal()
    console.log(await wal.append('order'))
    await wal.close()`)

  function deploy(directory: string) {
    const cwd = join(project, '.next')
    rmSync(cwd, { recursive: true, force: true })
    mkdirSync(cwd)
    return runNode([join(project, 'main.mjs'), directory], { cwd, timeoutMs: 100_000 })
  }
  return { project, deploy }
}

it.runIf(CAN_SHARE)('getWal() keeps the log across a build', async () => {
  const { project, deploy } = nextProject()
  expect(await deploy(join(project, 'events'))).toEqual({ ended: 0, output: '1\n' })
  expect(await deploy(join(project, 'events'))).toEqual({ ended: 0, output: '2\n' })
})

it.each(['events', ''])('getWal() refuses the path %j', async path => {
  expect(await nextProject().deploy(path)).toEqual({ ended: 1, output: expect.stringContaining('absolute path') })
})
