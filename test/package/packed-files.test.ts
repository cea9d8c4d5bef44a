import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { beforeAll, describe, expect, it } from 'vitest'
import { assertBuildIsFresh, fromRoot, projectRoot } from '../helpers/project.js'

interface Packed {
  size: number
  files: { path: string }[]
}

let packed: Packed
let paths: string[]
beforeAll(() => {
  assertBuildIsFresh()
  const text = execFileSync('npm', ['pack', '--dry-run', '--json', '--ignore-scripts'], {
    cwd: projectRoot,
    encoding: 'utf8',
    stdio: ['ignore', 'pipe', 'ignore'],
  })
  packed = JSON.parse(text)[0]
  paths = packed.files.map(({ path }) => path)
})

const textOf = (path: string) => readFileSync(fromRoot(path), 'utf8')

describe('the packed files', () => {
  it('name no source map that is not among them', () => {
    const code = paths.filter(path => /\.([cm]?js|ts|cts)$/.test(path))
    const named = code.flatMap(path => {
      const urls = textOf(path).matchAll(/^\/\/# sourceMappingURL=(\S+)$/gm)
      return [...urls].map(match => join(dirname(path), match[1]!))
    })
    expect(named.filter(map => !paths.includes(map))).toEqual([])
  })

  it('are maps that lead to sources among them', () => {
    const maps = paths.filter(path => path.endsWith('.map'))
    const ofDeclarations = maps.filter(path => path.endsWith('.d.ts.map'))
    expect(Math.min(ofDeclarations.length, maps.length - ofDeclarations.length)).toBeGreaterThan(4)
    for (const path of maps) {
      const { sources, sourcesContent } = JSON.parse(textOf(path))
      const missing = sources.filter((source: string) => !paths.includes(join(dirname(path), source)))
      expect({ path, missing, sourcesContent }).toEqual({ path, missing: [], sourcesContent: undefined })
    }
  })

  it('lead from every line of code that is longer than a few lines to its source', () => {
    const code = paths.filter(path => /^dist.*js$/.test(path) && textOf(path).includes('class '))
    expect(code.length).toBeGreaterThan(4)
    expect(code.filter(path => !/^\/\/# sourceMappingURL=/m.test(textOf(path)))).toEqual([])
  })

  it('are code whose lines can be shown in a stack trace', () => {
    // The inspector's page is data, and so is the longest line, the kernel in WebAssembly. Elsewhere a line ends at the first end of a statement behind 160 characters.
    const code = paths.filter(path => /^dist.*js$/.test(path) && !path.includes('inspector-page'))
    const lines = code.flatMap(path => textOf(path).split('\n'))
    expect(lines.filter(line => line.length > 9000).map(line => line.slice(0, 100))).toEqual([])
    expect(lines.filter(line => line.length > 1000).length).toBeLessThan(lines.length / 50)
  })

  it('have the documents and the examples a reader is sent to', () => {
    const wanted = ['README.md', 'SECURITY.md', 'LICENSE', 'examples/01-flights.ts']
    expect(paths).toEqual(expect.arrayContaining(wanted))
  })
})
