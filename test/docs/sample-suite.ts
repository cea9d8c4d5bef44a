import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { dirname } from 'node:path'
import { beforeAll, expect, it, onTestFinished, vi } from 'vitest'
import { CAN_SHARE, HAS_SQLITE } from '../helpers/platform.js'
import { falseComments, tagCalls, warningsIn } from '../helpers/printed.js'
import { runNode } from '../helpers/process.js'
import { assertBuildIsFresh, fromRoot, projectRoot, tsc } from '../helpers/project.js'
import { type Snippet, snippetsOf } from '../helpers/snippets.js'
import { tempDirectory } from '../helpers/temp-directory.js'

/** These pages demonstrate a failure. Every other sample must be quiet. */
const INTENDED_WARNINGS: Record<string, RegExp> = {
  'docs/guides/consumers.md': /^(consumer handler failed|entry dead-lettered)/,
  'docs/guides/testing.md': /^(no space left|disk space available)/,
  'examples/recipes/small-log-for-a-sink.ts': /^consumer handler failed/,
  'examples/recipes/webhook-sender.ts': /^entry (skipped|dead-lettered)/,
}

/** Tells the reader, and this suite, that a sample cannot be repeated. */
const RUNS_ONCE = '// This sample runs only once in a directory.'

/** Returns the samples of a page, or a whole TypeScript file as one sample. */
export function samplesIn(path: string): Snippet[] {
  const text = readFileSync(fromRoot(path), 'utf8')
  return path.endsWith('.md') ? snippetsOf(path, text) : [{ name: `${path}:1`, code: text, run: true }]
}

/** `README.md:41` is built as README.md-41.ts. */
const fileOf = (folder: string, { name }: Snippet, ending: string) =>
  fromRoot(folder, `${name.replace(':', '-')}.${ending}`)

function compileAll(folder: string, snippets: Snippet[]): Promise<{ ended: unknown; output: string }> {
  rmSync(fromRoot(folder), { recursive: true, force: true })
  for (const snippet of snippets) {
    mkdirSync(dirname(fileOf(folder, snippet, 'ts')), { recursive: true })
    writeFileSync(fileOf(folder, snippet, 'ts'), tagCalls(snippet.code))
  }

  const compilerOptions = { noEmit: false, noUnusedLocals: false, noUnusedParameters: false }
  const config = {
    extends: '../../tsconfig.json',
    compilerOptions,
    include: ['**/*.ts', '../../examples/support/*.d.ts'],
  }
  writeFileSync(fromRoot(folder, 'tsconfig.json'), JSON.stringify(config))
  return runNode(tsc('-p', fromRoot(folder, 'tsconfig.json')), { cwd: projectRoot, timeoutMs: 100_000 })
}

/** Compiles the samples into `folder`, which is in `build`, and runs each. One that has stored something runs again. */
export function sampleSuite(folder: string, snippets: Snippet[]): void {
  beforeAll(assertBuildIsFresh)

  // The following tests run the compiled output.
  it('compiles', async () => {
    expect(snippets).not.toEqual([])
    expect(await compileAll(folder, snippets)).toEqual({ ended: 0, output: '' })
  })

  const runnable = snippets.filter(({ run, code }) => run && (HAS_SQLITE || !code.includes('node:sqlite')))
  it.for(runnable)('$name runs and prints the documented output', async (snippet, { skip }) => {
    skip(!CAN_SHARE && snippet.code.includes('shareWal('), 'shareWal() is not supported on Windows')
    // The webhook sender refuses local addresses unless they are listed.
    vi.stubEnv('ALLOW_IPS', '127.0.0.1')
    onTestFinished(() => void vi.unstubAllEnvs())
    const cwd = tempDirectory('sample')
    onTestFinished(() => rmSync(cwd, { recursive: true }))
    for (const isFirstRun of [true, false]) {
      if (!isFirstRun && (readdirSync(cwd).length === 0 || snippet.code.includes(RUNS_ONCE))) break
      const run = `${isFirstRun ? 'first' : 'second'} run`
      const { ended, output } = await runNode([fileOf(folder, snippet, 'js')], { cwd, timeoutMs: 100_000 })
      expect(ended, `${run}: ${output}`).toBe(0)
      expect(falseComments(snippet.code, output, { isFirstRun }).join('\n'), run).toBe('')
      const intended = INTENDED_WARNINGS[snippet.name.split(':')[0]!]
      expect(
        warningsIn(output).filter(line => !intended?.test(line)),
        run,
      ).toEqual([])
    }
  })
}
