// Bundles the simulator with the sources in src/, and runs it. test/system/simulation/main.ts describes the arguments.
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { build } from 'rolldown'

// Each process has its own bundle, because several can run at once with different controls.
mkdirSync('build/simulation', { recursive: true })
const dir = mkdtempSync('build/simulation/bundle-')
process.on('exit', () => rmSync(dir, { recursive: true, force: true }))

async function load(name, plugins = []) {
  const input = `test/system/simulation/${name}.ts`
  await build({ input, platform: 'node', plugins, output: { dir }, logLevel: 'silent' })
  return import(pathToFileURL(join(dir, `${name}.js`)))
}

/** Returns a plugin that breaks one line of the product in the bundle. */
async function breakLine(name) {
  const control = (await load('controls')).CONTROLS.find(known => known.name === name)
  if (control === undefined) throw new Error(`There is no control '${name}'`)
  const transform = code => {
    if (!code.includes(control.from)) throw new Error(`${control.file} no longer contains the line of '${name}'`)
    return code.replace(control.from, () => control.to)
  }
  return { name: 'control', transform: { filter: { id: resolve(control.file) }, handler: transform } }
}

const flag = process.argv.indexOf('--control')
await load('main', flag < 0 ? [] : [await breakLine(process.argv[flag + 1])])
