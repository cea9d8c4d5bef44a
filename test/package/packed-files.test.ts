import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { gzipSync } from 'node:zlib'
import { beforeAll, describe, expect, it } from 'vitest'
import { withAbsoluteLinks } from '../../scripts/package/links.mjs'
import { assertBuildIsFresh, fromRoot, projectRoot } from '../helpers/project.js'

const BUDGET_BYTES = 450_000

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

/** What nobody's program loads: the maps, the sources they lead to, and pictures. */
const isCountedApart = (path: string) => /^src\/|\.(map|svg|png)$/.test(path)

/** What these files are as a tarball: for each its header and its bytes, in whole blocks of 512 bytes. */
function tarballSize(files: string[]): number {
  const blocks = files.flatMap(path => {
    const bytes = readFileSync(fromRoot(path))
    const header = Buffer.alloc(512)
    header.write(`package/${path}`)
    return [header, bytes, Buffer.alloc(-bytes.length & 511)]
  })
  return gzipSync(Buffer.concat(blocks), { level: 9 }).length
}

/** The links and pictures of a packed document that lead neither out of the package nor to a file or folder in it. */
function strayLinks(path: string, text: string): string[] {
  const targets = [...text.matchAll(/\]\(([^)\s#]+)/g)].map(match => match[1]!)
  return targets.filter(target => {
    const to = join(dirname(path), target)
    return !/^[a-z]+:/.test(target) && !paths.some(each => each === to || each.startsWith(`${to}/`))
  })
}

describe('the packed files', () => {
  it(`are at most ${BUDGET_BYTES / 1000} kB as a tarball, maps, their sources and pictures apart`, () => {
    const size = tarballSize(paths.filter(path => !isCountedApart(path)))
    expect(size).toBeGreaterThan(100_000)
    expect(size).toBeLessThanOrEqual(BUDGET_BYTES)
  })

  it('are counted as npm counts them', () => {
    expect(tarballSize(paths) / packed.size).toBeCloseTo(1, 1)
  })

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
    const ofDeclarations = maps.filter(path => path.endsWith('.d.cts.map'))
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
    const wanted = ['README.md', 'UPGRADING.md', 'SECURITY.md', 'LICENSE', 'examples/01-flights.ts']
    expect(paths).toEqual(expect.arrayContaining(wanted))
  })

  it('have links that lead to one another, or to the repository', () => {
    const documents = paths.filter(path => path.endsWith('.md'))
    expect(documents.length).toBeGreaterThan(10)
    expect(documents.flatMap(path => strayLinks(path, withAbsoluteLinks(path, textOf(path), paths)))).toEqual([])
  })

  it('would be seen linking elsewhere', () => {
    const text = '[a](../test/wal.ts#x) [b](../README.md) [c](#d) [e](https://x.org) [f](../examples) ![g](g.svg)'
    expect(strayLinks('docs/reference/semantics.md', text)).toEqual(['../test/wal.ts', 'g.svg'])
    const repository = 'https://github.com/walrus-wal/walrus-wal'
    expect(withAbsoluteLinks('docs/reference/semantics.md', text, paths)).toBe(
      `[a](${repository}/blob/HEAD/test/wal.ts#x) [b](../README.md) [c](#d) [e](https://x.org) [f](../examples) ![g](${repository}/raw/HEAD/docs/g.svg)`,
    )
  })

  it('are given these links at packing, and get their own back', () => {
    const { prepack, postpack } = JSON.parse(textOf('package.json')).scripts
    expect([prepack, postpack]).toEqual([
      'npm run build && node scripts/package/links.mjs absolute',
      'node scripts/package/links.mjs restore',
    ])
  })
})
