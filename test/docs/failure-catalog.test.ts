import { expect, it } from 'vitest'
import { readProjectFile } from '../helpers/project-files.js'

/** Parses references of the form `[name](path): *title*; *title*`, separated by `<br>`. */
function parseTests(cell: string): { path: string; title: string }[] {
  return cell.split('<br>').flatMap(part => {
    const path = /\]\(([^)]+)\): /.exec(part)?.[1]
    if (path === undefined) return []
    return Array.from(part.matchAll(/(?<=: |; )\*(.+?)\*(?=; \*|$)/g), match => ({ path, title: match[1]! }))
  })
}

function rowsOf(page: string): string[][] {
  return page
    .split('\n')
    .filter(line => line.startsWith('| ') && !line.startsWith('| Failure |'))
    .map(line => line.slice(2, -2).split(' | '))
}

const rows = rowsOf(readProjectFile('test/failure-catalog.md'))

it('names tests for every failure in durability.md', () => {
  const tested = new Set(rows.map(([failure]) => failure))
  const [, catalog] = readProjectFile('docs/reference/durability.md').split('## Other failures')
  const documented = rowsOf(catalog!).map(([failure]) => failure)
  expect(documented).not.toEqual([])
  expect(documented.filter(failure => !tested.has(failure))).toEqual([])
})

it.each(rows)('the failure catalog cites existing tests for: %s', (_failure, cell) => {
  const tests = parseTests(cell!)
  expect(tests).not.toEqual([])
  const missing = tests.filter(({ path, title }) => {
    const source = readProjectFile(`test/${path}`)
    return !["'", '"', '`'].some(quote => source.includes(`${quote}${title}${quote},`))
  })
  expect(missing).toEqual([])
})
