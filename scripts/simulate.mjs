// Bundles the simulator with the sources in src/, and runs it. test/system/simulation/main.ts describes the arguments.
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { build } from 'rolldown'

const SIMULATOR = 'test/system/simulation'

// Each process has its own bundle, because several can run at once with different controls.
mkdirSync('build/simulation', { recursive: true })
const dir = mkdtempSync('build/simulation/bundle-')
process.on('exit', () => rmSync(dir, { recursive: true, force: true }))

async function load(folder, name, plugins = []) {
  await build({ input: `${folder}/${name}.ts`, platform: 'node', plugins, output: { dir }, logLevel: 'silent' })
  return import(pathToFileURL(join(dir, `${name}.js`)))
}

/** Returns a plugin that breaks one line of the product in the bundle. */
async function breakLine(name) {
  const control = (await load(SIMULATOR, 'controls')).CONTROLS.find(known => known.name === name)
  if (control === undefined) throw new Error(`There is no control '${name}'`)
  return (await load('test/helpers', 'breaks')).breakPlugin(control)
}

const flag = process.argv.indexOf('--control')
await load(SIMULATOR, 'main', flag < 0 ? [] : [await breakLine(process.argv[flag + 1])])
