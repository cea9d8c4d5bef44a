import { describe, expect, it } from 'vitest'
import { falseComments, missingLines, tagCalls } from '../helpers/printed.js'
import { projectFiles } from '../helpers/project-files.js'
import { snippetsOf } from '../helpers/snippets.js'
import { sampleSuite, samplesIn } from './sample-suite.js'

// Set PAGE to part of a path to check only that page. readme.test.ts runs the samples of the README.
const HAS_SAMPLES = /^(docs\/.+\.md|examples\/.+\/README\.md|examples\/recipes\/.+\.ts)$/
const ofGuides = projectFiles()
  .filter(path => HAS_SAMPLES.test(path) && path.includes(process.env['PAGE'] ?? ''))
  .flatMap(samplesIn)
const snippets = [...samplesIn('README.md'), ...ofGuides]

describe('code samples', () => {
  sampleSuite('build/docs', ofGuides)

  it('uses a different directory in each sample, so that readers can run them in one folder', () => {
    const users = new Map<string, Set<string>>()
    for (const { name, code, run } of snippets)
      for (const [, directory] of run ? code.matchAll(/openWal\('([^'/][^']*)'/g) : [])
        users.set(directory!, (users.get(directory!) ?? new Set()).add(name))
    users.delete('store') // The guide to views shows three releases of one program.
    expect([...users].filter(([, names]) => names.size > 1).map(([directory, names]) => [directory, ...names])).toEqual(
      [],
    )
  })
})

describe('missingLines', () => {
  it('reports expected lines that were not printed', () => {
    const code = [
      'console.log(a) // 1 tea: sold',
      'for (const x of y) console.log(x) // { b: 2 }, [...]',
      'f() // 7',
    ].join('\n')
    expect(missingLines(code, '1 tea\n{ b: 2 }\n[ 3, 4 ]\n')).toEqual([])
    expect(missingLines(code, '1 teapot\n{ b: 2 }\n')).toEqual(['1 tea: sold', '{ b: 2 }, [...]'])
  })
})

describe('falseComments', () => {
  const code = ['for (const x of xs) console.log(x) // tea, milk', 'console.log(index) // 1 (first run)'].join('\n')

  it('compares a comment with all that its own call printed', () => {
    expect(tagCalls(code)).toContain("console.log('@2', index)")
    expect(falseComments(code, '@1 tea\n@2 1\n@1 milk\n', { isFirstRun: true })).toEqual([])
    expect(falseComments(code, '@1 tea\n@1 milk\n@1 tea\n1\n', { isFirstRun: true })).toEqual([
      'line 1 says "tea, milk", but printed "tea, milk, tea"',
      'line 2 says "1", but printed ""',
    ])
  })

  it('checks a second run, except where a comment says that it shows the first', () => {
    const output = '@1 jam\n@2 2\n'
    expect(falseComments(code, output, { isFirstRun: false })).toEqual(['line 1 says "tea, milk", but printed "jam"'])
  })
})

describe('samples with a background consumer', () => {
  it('attach a rejection handler to run()', () => {
    const runs = snippets.flatMap(({ name, code }) =>
      Array.from(code.matchAll(/^const (\w+) = \w+\.run\(/gm), ([, promise]) => ({ name, promise, code })),
    )
    const bare = runs.filter(({ code, promise }) => !code.includes(`\n${promise}.catch(`))
    expect(bare.map(({ name }) => name)).toEqual([])
  })
})

describe('snippetsOf', () => {
  const fence = '```'
  const document = (...lines: string[]) => lines.join('\n').replaceAll('~~~', fence)

  it('extracts TypeScript blocks and preserves line numbers', () => {
    const text = document('Text', '~~~ts', 'first()', '~~~', '~~~sh', 'ls', '~~~', '~~~ts no-run', 'second()', '~~~')
    expect(snippetsOf('a.md', text)).toEqual([
      { name: 'a.md:2', code: '\n\nfirst()\nexport {}\n', run: true },
      { name: 'a.md:8', code: '\n\n\n\n\n\n\n\nsecond()\nexport {}\n', run: false },
    ])
  })

  it('appends a continue block to the previous one', () => {
    const text = document('~~~ts', 'first()', '~~~', 'Then', '~~~ts continue', 'second()', '~~~')
    expect(snippetsOf('a.md', text)).toEqual([
      { name: 'a.md:1', code: '\nfirst()\n\n\n\nsecond()\nexport {}\n', run: true },
    ])
  })

  it.each([
    ['a JavaScript block', ['~~~js', '~~~'], 'a.md:1: mark this block'],
    ['an unknown flag', ['~~~ts norun', '~~~'], 'a.md:1: norun is not one of continue, no-run'],
    ['a continue block without a predecessor', ['~~~ts continue', '~~~'], 'a.md:1: there is no block to continue'],
  ])('rejects %s', (_, lines, message) => {
    expect(() => snippetsOf('a.md', document(...lines))).toThrow(message)
  })
})
