import { relative } from 'node:path'
import type { Plugin } from 'vitest/config'
import { MUTANTS } from './table.js'

/** A Vite plugin that applies the mutant named by WALRUS_MUTANT at load time, without modifying files. */
export function mutantPlugin(name: string | undefined): Plugin {
  const mutant = MUTANTS.find(known => known.name === name)
  if (name !== undefined && mutant === undefined) throw new Error(`There is no mutant '${name}'`)
  const isMutated = (id: string) => relative(process.cwd(), id.split('?')[0]!) === mutant?.file
  return {
    name: 'walrus-mutant',
    enforce: 'pre',
    configureVitest({ experimental_defineCacheKeyGenerator }) {
      // The module cache is keyed by the original source, so the mutated module must bypass it.
      experimental_defineCacheKeyGenerator(({ id }) => (isMutated(id) ? false : undefined))
    },
    transform: (code, id) => (mutant && isMutated(id) ? code.replace(mutant.from, () => mutant.to) : undefined),
  }
}
