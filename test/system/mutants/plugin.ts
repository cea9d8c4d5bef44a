import { relative } from 'node:path'
import type { Plugin } from 'vitest/config'
import { breakPlugin, brokenFiles } from '../../helpers/breaks.js'
import { MUTANTS } from './table.js'

/** A Vite plugin that applies the mutant named by WALRUS_MUTANT at load time, without modifying files. */
export function mutantPlugin(name: string | undefined): Plugin | undefined {
  if (name === undefined) return undefined
  const mutant = MUTANTS.find(known => known.name === name)
  if (mutant === undefined) throw new Error(`There is no mutant '${name}'`)
  const isMutated = (id: string) => brokenFiles(mutant).includes(relative(process.cwd(), id.split('?')[0]!))
  return {
    ...breakPlugin(mutant),
    enforce: 'pre',
    configureVitest({ experimental_defineCacheKeyGenerator }) {
      // The module cache is keyed by the original source, so the mutated module must bypass it.
      experimental_defineCacheKeyGenerator(({ id }) => (isMutated(id) ? false : undefined))
    },
  }
}
