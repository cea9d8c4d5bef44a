import { describe, expect, it } from 'vitest'
import { importCycles, importViolations } from './tidy/imports.js'
import { purityViolations } from './tidy/purity.js'
import { isCode, parse, projectFiles, readProjectFile } from './tidy/source.js'
import { wordViolations } from './tidy/words.js'

/** Made by tools, or other people's words kept as they are. */
const notOurWords = ['package-lock.json', 'bench/package-lock.json', 'bench/go/go.sum']

const files = projectFiles()
const code = files.filter(isCode).map(path => parse(readProjectFile(path)))
const sources = code.filter(({ path }) => path.startsWith('src/'))

describe('the project is tidy', () => {
  it('looks at the sources at all', () => {
    expect(sources.length).toBeGreaterThan(5)
    expect(sources.flatMap(source => source.imports).length).toBeGreaterThan(5)
  })

  it('imports only what the table allows', () => {
    expect(importViolations(sources)).toEqual([])
  })

  it('has no circle of imports, of values or types', () => {
    expect(importCycles(sources)).toEqual([])
  })

  it('keeps time and promises out of where they do not belong', () => {
    expect(purityViolations(sources)).toEqual([])
  })

  it('holds no unfinished marks, machine paths or registry addresses', () => {
    const texts = files.filter(path => !notOurWords.includes(path) && !path.endsWith('.png')).map(readProjectFile)
    expect(texts.flatMap(wordViolations)).toEqual([])
  })
})

describe('the import rule finds', () => {
  const violations = (path: string, text: string) => importViolations([parse({ path, text })])

  it('a folder that reaches upwards', () => {
    expect(violations('src/codec/a.ts', `import { b } from '../segments/b.js'`)).toEqual([
      'src/codec/a.ts must not import segments/b: the import table does not allow it',
    ])
    expect(violations('src/segments/a.ts', `import { b } from '../file-system/node.js'`)).toHaveLength(1)
    expect(violations('src/streams/a.ts', `import type { b } from '../log/b.js'`)).toHaveLength(1)
    expect(violations('src/streams/a.ts', `export const load = () => import('../log/b.js')`)).toHaveLength(1)
    expect(violations('src/streams/a.ts', `export type B = import('../log/b.js').B`)).toHaveLength(1)
    expect(violations('src/core/errors.ts', `export * from './codec/b.js'`)).toHaveLength(1)
  })

  it('nothing in what the table allows', () => {
    expect(violations('src/log/a.ts', `import { b } from '../segments/b.js'`)).toEqual([])
    expect(violations('src/log/a.ts', `import { b } from './b.js'`)).toEqual([])
    expect(violations('src/consumers/a.ts', `import { b } from '../file-system/two-slot-file.js'`)).toEqual([])
    expect(violations('src/api/open.ts', `import { b } from './file-system/node.js'`)).toEqual([])
    expect(violations('src/index.ts', `export { openWal } from './open.js'`)).toEqual([])
  })

  it('an import of a composition root or an entry point', () => {
    expect(violations('src/api/wal.ts', `import { openWal } from './open.js'`)).toHaveLength(1)
    expect(violations('src/api/open.ts', `import { verifyWal } from './verify.js'`)).toHaveLength(1)
    expect(violations('src/cli/dump.ts', `import { openWal } from '../index.js'`)).toHaveLength(1)
    expect(violations('src/cli/dump.ts', `import { openWal } from '../open.js'`)).toEqual([])
  })

  it('a module without a row', () => {
    expect(violations('src/utilities/a.ts', '')).toHaveLength(1)
  })

  it('logic in an entry point', () => {
    expect(violations('src/index.ts', 'export const answer = 42')).toHaveLength(1)
  })

  it('node:fs outside of the file system and rxjs outside of its adapter', () => {
    expect(violations('src/file-system/node.ts', `import { open } from 'node:fs/promises'`)).toEqual([])
    expect(violations('src/api/open.ts', `import { open } from 'node:fs/promises'`)).toEqual([
      'src/api/open.ts must not import node:fs/promises: only file-system/node and file-system/lock and file-system/flock and cli and standby and jetstream-backup may',
    ])
    expect(violations('src/streams/rxjs.ts', `import { Observable } from 'rxjs'`)).toEqual([])
    expect(violations('src/api/wal.ts', `import type { Observable } from 'rxjs'`)).toHaveLength(1)
  })
})

describe('the circle rule finds', () => {
  const circle = (...texts: string[]) =>
    importCycles(texts.map((text, index) => parse({ path: `src/log/${'abc'[index]}.ts`, text })))

  it('a circle of values, through any number of modules', () => {
    expect(circle(`import { b } from './b.js'`, `import { a } from './a.js'`)).toEqual(['log/a -> log/b -> log/a'])
    expect(circle(`import './b.js'`, `export * from './c.js'`, `import { a } from './a.js'`)).toHaveLength(1)
  })

  it('a circle where one side is a type', () => {
    expect(circle(`import { b } from './b.js'`, `import type { a } from './a.js'`)).toHaveLength(1)
    expect(circle(`export { b } from './b.js'`, `export type * from './a.js'`)).toHaveLength(1)
    expect(circle(`import type { b } from './b.js'`, `export type A = import('./a.js').A`)).toHaveLength(1)
  })

  it('no circle where two import a third', () => {
    expect(circle(`import { c } from './c.js'`, `import type { c } from './c.js'\nimport './a.js'`, '')).toEqual([])
  })
})

describe('the purity rule finds', () => {
  const violations = (path: string, text: string) => purityViolations([parse({ path, text })])

  it('a clock or timer that is not injected', () => {
    expect(violations('src/log/a.ts', 'export const at = Date.now()')).toEqual([
      'src/log/a.ts must not use the clock or a timer by itself: take a Clock',
    ])
    expect(violations('src/log/a.ts', 'setTimeout(work, 10)')).toHaveLength(1)
    expect(violations('src/log/a.ts', '// Not Date.now(), that is injected.\nwork(clock.now())')).toEqual([])
    expect(violations('src/util/clock.ts', 'export const at = Date.now()')).toEqual([])
  })

  it('a timer that a test tool could have faked', () => {
    const instead = "must not use the runtime's timers by itself: import it from timers.ts"
    expect(violations('src/log/a.ts', 'setImmediate(work)')[0]).toContain(instead)
    expect(violations('src/log/a.ts', 'process.nextTick(work)')[0]).toContain(instead)
    expect(violations('src/file-system/a.ts', 'setTimeout(work, 10)')[0]).toContain(instead)
    expect(violations('src/log/a.ts', `import { setImmediate } from 'node:timers'`)[0]).toContain(instead)
    expect(violations('src/log/a.ts', `import { setImmediate } from '../timers.js'\nsetImmediate(work)`)).toEqual([])
  })

  it('a promise in the codec', () => {
    expect(violations('src/codec/a.ts', 'export async function read() {}')).toHaveLength(1)
    expect(violations('src/codec/a.ts', 'export const read = () => new Promise(start)')).toHaveLength(1)
    expect(violations('src/codec/a.ts', 'export const isPromise = (value: object | Promise<void>) => value')).toEqual(
      [],
    )
    expect(violations('src/log/a.ts', 'export async function read() {}')).toEqual([])
  })
})

describe('the word rule finds', () => {
  const found = (path: string, text: string) => wordViolations({ path, text }).length

  it('unfinished marks', () => {
    expect(wordViolations({ path: 'src/a.ts', text: `const a = 1\n// ${'TO' + 'DO'}: more` })).toEqual([
      `src/a.ts:2 holds an unfinished mark: // ${'TO' + 'DO'}: more`,
    ])
    expect(found('README.md', 'to do')).toBe(0)
  })

  it('paths of one machine', () => {
    expect(found('src/a.ts', `open('${'/wo' + 'rk'}/log')`)).toBe(1)
    expect(found('src/a.ts', `import { a } from './log${'/wo' + 'rk'}/a.js'`)).toBe(0)
    expect(found('docs/guides/writing-and-reading.md', `cd ${'/ho' + 'me'}/me/project`)).toBe(1)
    expect(found('docs/guides/writing-and-reading.md', 'cd /var/lib/orders')).toBe(0)
  })

  it('addresses of registries', () => {
    expect(found('package.json', 'https://registry.example.org/')).toBe(1)
  })

  it('tests and checks that are switched off', () => {
    expect(found('test/a.test.ts', `it.${'skip'}('works')`)).toBe(1)
    expect(found('test/a.test.ts', `it.skipIf(isWindows)('works')`)).toBe(0)
    expect(found('src/a.ts', '// @ts-ignore')).toBe(1)
  })
})
