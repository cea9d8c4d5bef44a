import { relative } from 'node:path'
import { MUTANTS } from './table.js'

/** A Vite plugin that applies the mutant named by WALRUS_MUTANT at load time, without modifying files. */
export function mutantPlugin(name: string | undefined) {
  const mutant = MUTANTS.find(known => known.name === name)
  if (name !== undefined && mutant === undefined) throw new Error(`There is no mutant '${name}'`)
  return {
    name: 'walrus-mutant',
    enforce: 'pre' as const,
    transform(code: string, id: string): string | undefined {
      if (mutant === undefined || relative(process.cwd(), id.split('?')[0]!) !== mutant.file) return undefined
      return code.replace(mutant.from, () => mutant.to)
    },
  }
}
