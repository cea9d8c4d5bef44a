import { cpSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { runNode } from '../../helpers/process.js'
import { CONTROLS, type Control } from './controls.js'

/**
 * Runs the negative controls: injects one bug at a time into a copy of this build and checks that the simulation
 * detects it. Arguments filter the controls by substring of their name.
 */
const build = fileURLToPath(new URL('../../..', import.meta.url))
const copies = fileURLToPath(new URL('../../../../controls', import.meta.url))
const wanted = process.argv.slice(2)
const controls = CONTROLS.filter(({ name }) => wanted.length === 0 || wanted.some(part => name.includes(part)))
const CONCURRENCY = 2
/** A run normally takes seconds. One that times out counts as not caught. */
const TIMEOUT_MS = 1_200_000

const queue = controls.entries()
let caught = 0
await Promise.all(
  Array.from({ length: CONCURRENCY }, async () => {
    for (const [number, control] of queue) if (await isCaught(control, `${copies}/${number}`)) caught++
  }),
)
rmSync(copies, { recursive: true, force: true })
console.log(`negative controls caught: ${caught} of ${controls.length}`)
process.exitCode = caught === controls.length ? 0 : 1

async function isCaught(control: Control, directory: string): Promise<boolean> {
  cpSync(build, directory, { recursive: true })
  for (const { file, from, to } of control.edits) replaceOnce(`${directory}/${file}`, from, to)
  const started = Date.now()
  const search = ['--single-threaded-gc', `${directory}/test/system/crash/main.js`, '--threads', '1', ...control.args]
  const { output } = await runNode(search, { cwd: directory, timeoutMs: TIMEOUT_MS })
  const isFound = /^violations: [1-9]/m.test(output)
  const seconds = ((Date.now() - started) / 1000).toFixed(1)
  console.log(`${isFound ? 'caught' : 'NOT CAUGHT'} in ${seconds} s: ${control.name}`)
  if (!isFound || process.env['CONTROLS_VERBOSE']) console.log(output.slice(0, 2000))
  return isFound
}

/** Throws unless `from` occurs exactly once: a control that no longer matches the code proves nothing. */
function replaceOnce(path: string, from: string, to: string): void {
  const text = readFileSync(path, 'utf8')
  const matches = text.split(from).length - 1
  if (matches !== 1) throw new Error(`${path} contains '${from}' ${matches} times, expected once. Update the control.`)
  writeFileSync(
    path,
    text.replace(from, () => to),
  )
}
