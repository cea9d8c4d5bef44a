import { mkdtempSync, rmSync } from 'node:fs'
import { resolve } from 'node:path'
import { build } from 'rolldown'
import { breakPlugin } from '../../helpers/breaks.js'
import { runNode } from '../../helpers/process.js'
import { CONTROLS, type Control } from './controls.js'

/**
 * Runs the negative controls: injects one bug at a time into a bundle of the sources and checks that the simulation
 * detects it. Arguments filter the controls by substring of their name. Run it in the project root.
 */
const bundles = mkdtempSync(resolve('build/controls-'))
const wanted = process.argv.slice(2)
const controls = CONTROLS.filter(({ name }) => wanted.length === 0 || wanted.some(part => name.includes(part)))
const CONCURRENCY = 2
/** A run normally takes seconds. One that times out counts as not caught. */
const TIMEOUT_MS = 1_200_000

const queue = controls.entries()
let caught = 0
await Promise.all(
  Array.from({ length: CONCURRENCY }, async () => {
    for (const [number, control] of queue) if (await isCaught(control, `${bundles}/${number}`)) caught++
  }),
)
rmSync(bundles, { recursive: true, force: true })
console.log(`negative controls caught: ${caught} of ${controls.length}`)
process.exitCode = caught === controls.length ? 0 : 1

async function isCaught(control: Control, directory: string): Promise<boolean> {
  const input = ['test/system/crash/main.ts', 'test/system/crash/worker.ts']
  const plugins = [breakPlugin(control)]
  await build({ input, platform: 'node', plugins, output: { dir: directory }, logLevel: 'silent' })
  const started = Date.now()
  const search = ['--single-threaded-gc', `${directory}/main.js`, '--threads', '1', ...control.args]
  const { output } = await runNode(search, { cwd: directory, timeoutMs: TIMEOUT_MS })
  const isFound = /^violations: [1-9]/m.test(output)
  const seconds = ((Date.now() - started) / 1000).toFixed(1)
  console.log(`${isFound ? 'caught' : 'NOT CAUGHT'} in ${seconds} s: ${control.name}`)
  if (!isFound || process.env['CONTROLS_VERBOSE']) console.log(output.slice(0, 2000))
  return isFound
}
