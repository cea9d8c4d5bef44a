import { expect, it } from 'vitest'
import { readProjectFile } from '../helpers/project-files.js'

/** Parses references of the form `[name](../../test/path): *title*; *title*`, separated by `<br>`. */
function parseTests(cell: string): { path: string; title: string }[] {
  return cell.split('<br>').flatMap(part => {
    const path = /\]\(\.\.\/\.\.\/(test\/[^)]+)\): /.exec(part)?.[1]
    if (path === undefined) return []
    return Array.from(part.matchAll(/(?<=: |; )\*(.+?)\*(?=; \*|$)/g), match => ({ path, title: match[1]! }))
  })
}

const rows = readProjectFile('docs/reference/durability.md')
  .split('\n')
  .filter(line => line.startsWith('| ') && !line.startsWith('| Failure |'))
  .map(line => line.slice(2, -2).split(' | '))

it.each(rows)('the failure catalog cites existing tests for: %s', (_failure, _behavior, cell) => {
  const tests = parseTests(cell!)
  expect(tests).not.toEqual([])
  const missing = tests.filter(({ path, title }) => {
    const source = readProjectFile(path)
    return !["'", '"', '`'].some(quote => source.includes(`${quote}${title}${quote},`))
  })
  expect(missing).toEqual([])
})
