import { existsSync } from 'node:fs'
import { describe, expect, it } from 'vitest'
import { applyBreak, type Break, brokenFiles } from '../../helpers/breaks.js'
import { fromRoot } from '../../helpers/project.js'
import { readProjectFile } from '../../helpers/project-files.js'
import { isReleaseOnly } from '../../tiers.js'
import { CONTROLS as BACKUP_CONTROLS } from '../backup-drill/controls.js'
import { CONTROLS as CRASH_CONTROLS } from '../crash/controls.js'
import { CONTROLS as SIMULATION_CONTROLS } from '../simulation/controls.js'
import { MUTANTS } from './table.js'

const TABLES: Record<string, readonly Break[]> = {
  mutants: MUTANTS,
  'controls of the backup drill': BACKUP_CONTROLS,
  'controls of the crash simulation': CRASH_CONTROLS,
  'controls of the simulator': SIMULATION_CONTROLS,
}

describe.each(Object.entries(TABLES))('%s', (_, table) => {
  it.each(table.map(bug => [bug.name, bug] as const))('%s: matches the source once', (_name, bug) => {
    for (const file of brokenFiles(bug)) {
      const source = readProjectFile(file)
      expect(applyBreak(bug, file, source) === source, `changes nothing in ${file}`).toBe(false)
    }
  })

  it('have unique names', () => {
    expect(new Set(table.map(({ name }) => name)).size).toBe(table.length)
  })
})

it('runs the suites that the mutants name at each landing', () => {
  const suites = MUTANTS.flatMap(mutant => mutant.suites)
  expect(suites.filter(suite => !existsSync(fromRoot(suite)) || isReleaseOnly(suite))).toEqual([])
})

describe('applyBreak()', () => {
  const bug = { name: 'no sync', file: 'a.ts', from: 'sync()', to: '$&' }

  it('applies only the edits of the given file, literally', () => {
    const also = [
      { file: 'a.ts', from: 'write', to: 'skip' },
      { file: 'b.ts', from: 'close', to: 'leak' },
    ]
    expect(applyBreak({ ...bug, also }, 'a.ts', 'write(); sync(); close()')).toBe('skip(); $&; close()')
  })

  it.each([0, 2])('names the bug and the file if the text occurs %i times', count => {
    expect(() => applyBreak(bug, 'a.ts', 'sync()'.repeat(count))).toThrow(
      `Update 'no sync': it no longer matches a.ts. Expected one occurrence, but found ${count}: sync()`,
    )
  })
})
