import { describe, expect, it } from 'vitest'
import { importCycles, importViolations } from './tidy/imports.js'
import { mapViolations, pathViolations, tableViolations } from './tidy/map.js'
import { nameViolations } from './tidy/names.js'
import { openingViolations } from './tidy/openings.js'
import { purityViolations } from './tidy/purity.js'
import { sentenceViolations } from './tidy/sentences.js'
import { maxFileLines, maxFunctionLines, maxTestFileLines, sizeViolations } from './tidy/sizes.js'
import exceptions from './tidy/sizes.json' with { type: 'json' }
import { isCode, parse, projectFiles, readProjectFile, type Source } from './tidy/source.js'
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

  it('has a map that names every source file once, and prints the import table', () => {
    const { text } = readProjectFile('docs/internals/architecture.md')
    const paths = sources.map(({ path }) => path)
    expect(mapViolations(text, paths)).toEqual([])
    expect(tableViolations(text)).toEqual([])
  })

  it('speaks of files that are there, where it explains itself', () => {
    const documents = ['docs/internals/architecture.md', 'CONTRIBUTING.md'].map(readProjectFile)
    expect(documents.flatMap(document => pathViolations(document, files))).toEqual([])
  })

  it('has no circle of imports, of values or types', () => {
    expect(importCycles(sources)).toEqual([])
  })

  it('has one name for one thing', () => {
    expect(nameViolations(sources)).toEqual([])
  })

  it('keeps time and promises out of where they do not belong', () => {
    expect(purityViolations(sources)).toEqual([])
  })

  it('speaks in one voice: errors in sentences, lines for the logger without', () => {
    expect(sources.flatMap(sentenceViolations)).toEqual([])
  })

  it('opens the logs of its tests in one way', () => {
    expect(openingViolations(code)).toEqual([])
  })

  it('has no file or function over the limits, but those listed', () => {
    expect(sizeViolations(code, exceptions)).toEqual([])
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

describe('the map rule finds', () => {
  const document = (...lines: string[]) =>
    ['', '## The map: every source file, once', ...lines, '## Next', ''].join('\n')
  const violations = (...lines: string[]) =>
    mapViolations(document(...lines), ['src/api/open.ts', 'src/codec/bytes/crc32.ts'])

  it('a file without a line, with two, or that is gone', () => {
    expect(violations('open.ts   opens', 'codec/crc32.ts sums')).toEqual([])
    expect(violations('open.ts   opens', 'codec/crc32.ts')).toEqual([
      'src/codec/bytes/crc32.ts is not in the map: give it a line of its own in docs/internals/architecture.md',
    ])
    expect(violations('open.ts   opens', 'codec/crc32.ts sums', 'open.ts too')).toHaveLength(1)
    expect(violations('open.ts   opens', 'codec/crc32.ts sums', 'shut.ts shuts')).toEqual([
      'src/shut.ts is in the map of docs/internals/architecture.md, but there is no such file',
    ])
  })

  it('a file that was moved and is still spoken of', () => {
    const files = ['src/api/open.ts', 'src/codec/bytes/crc32.ts']
    const found = (text: string) => pathViolations({ path: 'docs/A.md', text }, files)
    expect(found('`open.ts`, `src/api/open.ts`, `codec/crc32.ts`, `crc32.ts` and `openWal`')).toEqual([])
    expect(found('`log/crc32.ts`')).toEqual(['docs/A.md speaks of log/crc32.ts, but there is no such file'])
  })

  it('a table that is not that of the rule', () => {
    const { text } = readProjectFile('docs/internals/architecture.md')
    expect(tableViolations(text.replace('| `codec` | the floor |', '| `codec` | everything |'))).toHaveLength(2)
    expect(tableViolations(text.replace('`file-system/errno`, ', ''))).toHaveLength(1)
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

describe('the name rule finds', () => {
  const violations = (...files: [string, string][]) =>
    nameViolations(files.map(([path, text]) => parse({ path, text })))

  it('two things of one name in the engine, and leaves what stands around it alone', () => {
    const log: [string, string] = ['src/log/a.ts', 'export class Cut {}']
    expect(violations(log, ['src/segments/b.ts', 'export interface Cut {}'])).toEqual([
      'Cut is the name of different things in src/log/a.ts and src/segments/b.ts: rename one',
    ])
    expect(violations(log, ['src/segments/b.ts', 'export const cut = 1\nclass Cut {}'])).toEqual([])
    expect(violations(log, ['src/cli/b.ts', 'export class Cut {}'])).toEqual([])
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

describe('the voice rule finds', () => {
  const violations = (text: string) => sentenceViolations({ path: 'src/a.ts', text })

  it('an error that begins in the middle of a sentence, wherever its message is written', () => {
    expect(violations("throw new WalError('WAL_IO', 'no such file')")).toEqual([
      'src/a.ts says "no such file": begin it with a capital, a value or a name of code',
    ])
    expect(violations(`const message = \`option \${a} is odd\`\nthrow invalidOption(message)`)).toHaveLength(1)
    const fine = [`\`\${path} is there.\``, "'openWal() is odd.'", "'expectedLastIndex is 7.'", "'No.'", 'said']
    expect(fine.flatMap(message => violations(`throw new WalError('WAL_IO', ${message})`))).toEqual([])
  })

  it('a line for the logger that is a sentence', () => {
    expect(violations("logger.warn({ error }, 'The log is slow')")).toHaveLength(1)
    expect(violations("this.#parts.logger.warn({ error }, 'the log is slow.')")).toHaveLength(1)
    expect(violations("logger.info({ directory }, 'the log is open')")).toEqual([])
  })
})

describe('the opening rule finds', () => {
  const violations = (path: string, text: string) => openingViolations([parse({ path, text })])

  it('a test that opens a log past the helper, unless it has a reason', () => {
    const text = `import {\n  openWal,\n  text,\n} from '../../src/index.js'`
    expect(violations('test/log/a.test.ts', text)).toEqual([
      'test/log/a.test.ts uses openWal: open logs by test/helpers/open-log.ts',
    ])
    expect(violations('test/crash/scene.ts', text)).toEqual([])
    expect(violations('test/log/a.test.ts', `import { openWal } from 'walrus-wal'`)).toEqual([])
    expect(violations('test/log/a.test.ts', `import { openWalrus } from '../../src/index.js'`)).toEqual([])
  })
})

describe('the size rule finds', () => {
  const lines = (count: number) => Array.from({ length: count }, (_, line) => `  use(${line})`).join('\n')
  const fileOf = (count: number, path = 'src/a.ts'): Source => parse({ path, text: lines(count) })
  const functionOf = (count: number, text = lines(count - 2)): Source =>
    parse({ path: 'src/a.ts', text: `function work() {\n${text}\n}` })

  it('a file or a function over its limit', () => {
    expect(sizeViolations([fileOf(maxFileLines)], {})).toEqual([])
    expect(sizeViolations([fileOf(maxFileLines + 1)], {})).toHaveLength(1)
    expect(sizeViolations([fileOf(maxTestFileLines, 'test/a.test.ts')], {})).toEqual([])
    expect(sizeViolations([fileOf(maxTestFileLines + 1, 'test/a.test.ts')], {})).toHaveLength(1)
    expect(sizeViolations([functionOf(maxFunctionLines)], {})).toEqual([])
    expect(sizeViolations([functionOf(maxFunctionLines + 1)], {})).toEqual([
      'src/a.ts work has 61 lines of code, 60 are allowed: split it',
    ])
  })

  it('no fault with comments and blank lines, nor with a list of tests', () => {
    const comments = '// Why.\n\n/* And\nso on */\n'.repeat(maxFileLines)
    expect(sizeViolations([functionOf(1, comments)], {})).toEqual([])
    expect(sizeViolations([functionOf(1, `${lines(100)}\nit.each([1])('counts', () => {})`)], {})).toEqual([])
  })

  it('an exception that grew, shrank or is no longer needed', () => {
    const allowed = { 'src/a.ts': 500 }
    expect(sizeViolations([fileOf(500)], allowed)).toEqual([])
    expect(sizeViolations([fileOf(501)], allowed)).toEqual([
      'src/a.ts has 501 lines of code, 500 are allowed: split it',
    ])
    expect(sizeViolations([fileOf(450)], allowed)).toEqual([
      'src/a.ts is down to 450 lines of code: lower its exception from 500',
    ])
    expect(sizeViolations([fileOf(10)], allowed)).toEqual([
      'src/a.ts needs no exception any more: remove it from the list',
    ])
    expect(sizeViolations([], allowed)).toHaveLength(1)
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
