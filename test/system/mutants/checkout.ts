import {
  cpSync,
  existsSync,
  mkdirSync,
  readFileSync,
  rmSync,
  statSync,
  symlinkSync,
  utimesSync,
  writeFileSync,
} from 'node:fs'
import { join, resolve } from 'node:path'
import { applyBreak, type Break, brokenFiles } from '../../helpers/breaks.js'
import { runNode } from '../../helpers/process.js'
import { execFileSync } from '../../helpers/sync-process.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

export interface TestResult {
  suite: string
  fullName: string
  status: string
  failureMessages: string[]
}

const VITEST = ['node_modules/vitest/vitest.mjs', 'run', '--reporter=json', '--outputFile=build/report.json']

/** A temporary copy of the project. A mutant changes its files, so it reaches every bundle and child process. */
export class Checkout {
  readonly #root = tempDirectory('mutants')

  constructor() {
    const listed = execFileSync('git', ['ls-files', '-z', '--cached', '--others', '--exclude-standard'], {
      encoding: 'utf8',
    })
    for (const path of listed.split('\0').filter(existsSync)) cpSync(path, join(this.#root, path))
    mkdirSync(join(this.#root, 'build'))
    for (const path of ['node_modules', 'build/tools', 'build/inspector-page.json'])
      symlinkSync(resolve(path), join(this.#root, path))
    this.#restoreBuild()
  }

  /** Runs `body` with the bug in src/, and afterwards restores src/ and dist/. */
  async withBug<T>(bug: Break, body: () => Promise<T>): Promise<T> {
    const sources = brokenFiles(bug).map(file => [file, readFileSync(file, 'utf8')] as const)
    try {
      for (const [file, source] of sources) this.#replace(file, applyBreak(bug, file, source))
      return await body()
    } finally {
      for (const [file, source] of sources) this.#replace(file, source)
      this.#restoreBuild()
    }
  }

  build(): void {
    execFileSync(process.execPath, ['node_modules/rolldown/bin/cli.mjs', '--config'], { cwd: this.#root })
  }

  async test(...args: string[]): Promise<{ hasPassed: boolean; output: string; results: TestResult[] }> {
    const report = join(this.#root, 'build/report.json')
    rmSync(report, { force: true })
    const env = { ...process.env, WALRUS_MUTANTS: '1' }
    const { ended, output } = await runNode([...VITEST, ...args], { cwd: this.#root, timeoutMs: 3_600_000, env })
    const files: { name: string; assertionResults: TestResult[] }[] = existsSync(report)
      ? JSON.parse(readFileSync(report, 'utf8')).testResults
      : []
    const results = files.flatMap(({ name, assertionResults }) =>
      assertionResults.map(result => ({ ...result, suite: name.slice(this.#root.length + 1) })),
    )
    return { hasPassed: ended === 0, output, results }
  }

  remove(): void {
    rmSync(this.#root, { recursive: true })
  }

  /** Keeps the time of the file, because tests refuse a dist/ that is older than src/. */
  #replace(file: string, text: string): void {
    const path = join(this.#root, file)
    const { atime, mtime } = statSync(path)
    writeFileSync(path, text)
    utimesSync(path, atime, mtime)
  }

  #restoreBuild(): void {
    cpSync('dist', join(this.#root, 'dist'), { recursive: true })
  }
}
