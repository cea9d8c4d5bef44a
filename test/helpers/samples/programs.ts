import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { transformSync } from 'rolldown/utils'
import { programDirectory } from '../program.js'
import { fromRoot } from '../project.js'

/** Returns the samples of a page, in order. */
function samples(page: string): string[] {
  const blocks = readFileSync(fromRoot('docs', page), 'utf8').matchAll(/```ts[^\n]*\n(.*?)```/gs)
  return Array.from(blocks, ([, code]) => code!)
}

/** Returns the sample of a page that contains `marker`. */
export function sample(page: string, marker: string): string {
  return samples(page).find(code => code.includes(marker))!
}

/** Returns a file of examples/recipes without its "Usage" part. */
export function recipeCode(name: string): string {
  return readFileSync(fromRoot('examples/recipes', `${name}.ts`), 'utf8').split('// Usage')[0]!
}

/** Returns a new directory that has the program as main.mjs. */
export function writeProgram(source: string): string {
  const cwd = programDirectory()
  writeFileSync(join(cwd, 'main.mjs'), transformSync('main.ts', source).code)
  return cwd
}
