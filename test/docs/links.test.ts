import { existsSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { linksOf, proseOf } from '../helpers/markdown.js'
import { fromRoot } from '../helpers/project.js'
import { projectFiles, readProjectFile } from '../helpers/project-files.js'

const documents = projectFiles().filter(path => path.endsWith('.md'))

/** Returns the heading anchors as GitHub generates them. */
function anchorsOf(text: string): string[] {
  const headings = [...proseOf(text).matchAll(/^#+ (.*)$/gm)].map(match => match[1]!)
  const plain = (heading: string) => heading.replace(/\[([^\]]*)\]\([^)]*\)/g, '$1').toLowerCase()
  return headings.map(heading =>
    plain(heading)
      .replace(/[^\p{L}\p{N}\s_-]/gu, '')
      .replace(/\s/g, '-'),
  )
}

/** Returns a message if the link is broken. */
function checkLink(document: string, target: string): string | undefined {
  const [file = '', anchor] = target.split('#')
  const path = file === '' ? document : join(dirname(document), decodeURIComponent(file))
  if (!existsSync(fromRoot(path))) return `${document}: there is no ${path}`
  if (anchor === undefined || anchorsOf(readProjectFile(path)).includes(anchor)) return undefined
  return `${document}: ${path} has no heading for #${anchor}`
}

/** Returns the pages that source files name, with their anchors. A message can add an anchor to a constant that holds a page. */
function pagesCitedBy(programs: string[]): string[] {
  const constantsOf = (code: string, pattern: RegExp) =>
    Array.from(code.matchAll(pattern), ([, name, page]) => [name!, page!] as const)
  const exported = programs.flatMap(code => constantsOf(code, /export const (\w+) = '(\S+\.md)'/g))

  return programs.flatMap(code => {
    const pages = new Map([...exported, ...constantsOf(code, /const (\w+) = '(\S+\.md)'/g)])
    const expanded = code.replace(/\$\{(\w+)\}/g, (text, name) => pages.get(name) ?? text)
    return expanded.match(/\b(docs\/[\w/-]+|SECURITY)\.md(#[\w-]+)?/g) ?? []
  })
}

describe('documentation links', () => {
  it.each(documents)('%s has no broken links', path => {
    const errors = linksOf(readProjectFile(path)).map(target => checkLink(path, target))
    expect(errors.filter(error => error !== undefined)).toEqual([])
  })

  it('in error messages, comments and examples name existing pages and headings', () => {
    const programs = projectFiles()
      .filter(path => /^(src|examples)\/.+\.ts$/.test(path))
      .map(readProjectFile)
    const cited = pagesCitedBy(programs)
    expect(cited).toContain('SECURITY.md#running-as-root')
    expect([...new Set(cited)].flatMap(target => checkLink('README.md', target) ?? [])).toEqual([])
  })

  it('finds a link that a message builds from a constant (control)', () => {
    const exporter = "export const GUIDE = 'walrus-wal/docs/a.md'"
    const shadower = "const GUIDE = 'walrus-wal/docs/b.md'\nfail(`See \u0024{GUIDE}#own`)"
    const importer = 'fail(`See \u0024{GUIDE}#imported.`)'
    expect(pagesCitedBy([exporter, shadower, importer])).toEqual([
      'docs/a.md',
      'docs/b.md',
      'docs/b.md#own',
      'docs/a.md#imported',
    ])
  })

  it('have no code in subheadings, because the documentation site leaves it out of their anchors', () => {
    expect(documents.flatMap(path => proseOf(readProjectFile(path)).match(/^##+ .*`.*/gm) ?? [])).toEqual([])
  })

  it('detects a missing file or heading (control)', () => {
    expect(linksOf('[a](b.md#c) and [d](https://example.org) ![e](f.png)')).toEqual(['b.md#c', 'f.png'])
    expect(anchorsOf('## How to `read`, and [write](x.md)?')).toEqual(['how-to-read-and-write'])
    expect(checkLink('README.md', 'nowhere.md')).toBe('README.md: there is no nowhere.md')
    expect(checkLink('README.md', 'CONTRIBUTING.md#nowhere')).toBe(
      'README.md: CONTRIBUTING.md has no heading for #nowhere',
    )
  })
})
