import { existsSync, readFileSync } from 'node:fs'
import { describe, expect, it } from 'vitest'
import { fromRoot } from '../../helpers/project.js'
import { MUTANTS } from './table.js'

// A mutant whose text no longer matches would silently test nothing.
describe('mutant table', () => {
  it.each(MUTANTS.map(mutant => [mutant.name, mutant] as const))(
    '%s: matches the source once and names existing suites',
    (_name, mutant) => {
      const matches = readFileSync(fromRoot(mutant.file), 'utf8').split(mutant.from).length - 1
      expect(matches, `${mutant.file}: ${mutant.from}`).toBe(1)
      expect(mutant.suites.filter(suite => !existsSync(fromRoot(suite)))).toEqual([])
      expect(mutant.from).not.toBe(mutant.to)
    },
  )

  it('has unique names', () => {
    expect(new Set(MUTANTS.map(({ name }) => name)).size).toBe(MUTANTS.length)
  })
})
