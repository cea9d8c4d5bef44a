import { fromRoot } from '../project.js'
import { readProjectFile } from '../project-files.js'

const CLI = fromRoot(JSON.parse(readProjectFile('package.json')).bin['walrus-wal'])

/** Makes a shell use this Node.js for `node`, and this build for `npx walrus-wal`. */
export const SHELL_PRELUDE = `node() { '${process.execPath}' "$@"; }\nnpx() { shift; node '${CLI}' "$@"; }`

const PAGES = ['docs/operations/backup.md', 'docs/operations/runbook.md']

/** The text under a heading of one of those pages, up to the next heading. */
export function sectionOf(heading: string): string {
  const sections = PAGES.flatMap(page => readProjectFile(page).split(/^#+ /m))
  return sections.find(text => text.startsWith(`${heading}\n`))!
}

/** The blocks of shell commands under a heading. */
export function commandsOf(heading: string): string[] {
  return Array.from(sectionOf(heading).matchAll(/```sh\n(.*?)```/gs), ([, code]) => code!)
}

/** The first code span after "Run" in the line that has this text, under a heading of the runbook. */
export function remedyOf(situation: string, heading = 'Recover a read model'): string {
  const rows = sectionOf(heading).split('\n')
  return /[Rr]un `(.*?)`/.exec(rows.find(row => row.includes(situation))!)![1]!
}
