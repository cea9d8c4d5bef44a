import { spawnSync } from 'node:child_process'
import { chmodSync, mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { delimiter, join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { assertBuildIsFresh, fromRoot } from '../helpers/project.js'
import { program } from './shell.js'

interface Drill {
  section: string
  script: string
  needsRoot: boolean
  /** Lines that the script prints, in this order; `...` stands for anything. */
  expected: string[]
}

const base = mkdtempSync(join(tmpdir(), 'walrus-runbook-'))
const directory = join(base, 'work')
const drills = drillsOf(readFileSync(fromRoot('docs/operations/runbook.md'), 'utf8'))

function drillsOf(page: string): Drill[] {
  return page.split(/^## /m).flatMap(part => {
    const section = part.split('\n', 1)[0]!
    return [...part.matchAll(/^```sh( root)?\n(.*?)^```\n```text\n(.*?)^```$/gms)].map(([, root, script, text]) => ({
      section,
      script: script!,
      needsRoot: root !== undefined,
      expected: text!.trimEnd().split('\n'),
    }))
  })
}

/** Whether a file system can be mounted here. */
function canMount(): boolean {
  const probe = join(base, 'probe')
  mkdirSync(probe)
  if (spawnSync('mount', ['-t', 'tmpfs', '-o', 'size=1m', 'none', probe]).status !== 0) return false
  return spawnSync('umount', [probe]).status === 0
}

/** Types a drill; what it prints on either output, as a terminal would show it. */
function type(script: string): { status: number | null; shown: string } {
  const { status, stdout } = spawnSync('sh', ['-eu', '-c', `exec 2>&1\n${script}\nwait`], {
    cwd: directory,
    encoding: 'utf8',
    env: { ...process.env, PATH: `${join(base, 'bin')}${delimiter}${process.env.PATH}`, LC_ALL: 'C' },
  })
  return { status, shown: stdout }
}

/** The first of the expected lines that does not follow those before it. */
function missingIn(shown: string, expected: readonly string[]): string | undefined {
  let rest = shown.split('\n')
  return expected.find(line => {
    const parts = line.split('...').map(part =>
      part
        .trim()
        .replace(/[.*+?^${}()|[\]\\]/g, '\\$&')
        .replace(/ +/g, ' +'),
    )
    const at = rest.findIndex(candidate => new RegExp(parts.join('.*')).test(candidate))
    rest = rest.slice(at + 1)
    return at < 0
  })
}

beforeAll(() => {
  assertBuildIsFresh()
  for (const path of [directory, join(base, 'bin'), join(base, 'node_modules')]) mkdirSync(path)
  symlinkSync(fromRoot('.'), join(base, 'node_modules', 'walrus-wal'), 'junction')
  const command = join(base, 'bin', 'walrus')
  writeFileSync(command, `#!/bin/sh\nexec "${process.execPath}" "${program}" "$@"\n`)
  chmodSync(command, 0o755)
})
afterAll(() => {
  spawnSync('umount', [join(directory, 'disk')])
  rmSync(base, { recursive: true })
})

const mounts = canMount()
if (!mounts) console.log('The drill with a full disk is left out where nothing can be mounted.')

describe('docs/operations/runbook.md', () => {
  it('has a drill in every section', () => {
    const page = readFileSync(fromRoot('docs/operations/runbook.md'), 'utf8')
    const sections = [...page.matchAll(/^## (.*)$/gm)].map(([, title]) => title)
    expect([...new Set(drills.map(({ section }) => section))].slice(1)).toEqual(sections)
    expect(drills).toHaveLength([...page.matchAll(/^```sh/gm)].length)
  })

  for (const { section, script, needsRoot, expected } of drills)
    it.skipIf(needsRoot && !mounts)(`does what it says: ${section}`, () => {
      const { status, shown } = type(script)
      expect(missingIn(shown, expected), shown).toBeUndefined()
      expect(status, shown).toBe(0)
    })
})
