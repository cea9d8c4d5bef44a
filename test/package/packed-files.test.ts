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
  it('include every referenced source map', () => {
    const code = paths.filter(path => /\.([cm]?js|ts|cts)$/.test(path))
    const named = code.flatMap(path => {
      const urls = textOf(path).matchAll(/^\/\/# sourceMappingURL=(\S+)$/gm)
      return [...urls].map(match => join(dirname(path), match[1]!))
    })
    expect(named.filter(map => !paths.includes(map))).toEqual([])
  })

  it('include every source that a map refers to', () => {
    const maps = paths.filter(path => path.endsWith('.map'))
    const declarationMaps = maps.filter(path => path.endsWith('.d.ts.map'))
    expect(Math.min(declarationMaps.length, maps.length - declarationMaps.length)).toBeGreaterThan(4)
    for (const path of maps) {
      const { sources, sourcesContent } = JSON.parse(textOf(path))
      // The generated inspector page is data, which no stack trace refers to.
      const code = sources.filter((source: string) => !source.endsWith('inspector-page.json'))
      const missing = code.filter((source: string) => !paths.includes(join(dirname(path), source)))
      expect({ path, missing, sourcesContent }).toEqual({ path, missing: [], sourcesContent: undefined })
    }
  })

  it('have a source map for each bundle', () => {
    const code = paths.filter(path => /^dist.*js$/.test(path) && textOf(path).includes('class '))
    expect(code.length).toBeGreaterThan(4)
    expect(code.filter(path => !/^\/\/# sourceMappingURL=/m.test(textOf(path)))).toEqual([])
  })

  it('include the documentation and examples', () => {
    const wanted = ['README.md', 'docs/reference/errors.md', 'SECURITY.md', 'LICENSE', 'examples/01-flights.ts']
    expect(paths).toEqual(expect.arrayContaining(wanted))
  })
})
