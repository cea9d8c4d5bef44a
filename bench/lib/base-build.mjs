// @ts-check
// Another build of this library, for this one to be compared with.
import { execFileSync } from 'node:child_process'
import { existsSync, mkdirSync, rmSync } from 'node:fs'
import { join, resolve } from 'node:path'

const ROOT = new URL('../..', import.meta.url).pathname
const SCRATCH = join(ROOT, 'bench/scratch')
/** The commit that docs/reference/performance.md compares with: the last one before the work on what it calls the second wind. */
export const BEFORE = 'f0e6077'

/**
 * Builds another commit of this repository, or unpacks a package, under bench/scratch, once; returns what is to be imported of it.
 * @param {string} base
 */
export function baseBuild(base) {
  const isPacked = base.endsWith('.tgz')
  const directory = join(SCRATCH, `base-${isPacked ? 'packed' : base}`)
  const entry = join(directory, 'dist/index.js')
  if (!isPacked && existsSync(entry)) return entry
  rmSync(directory, { recursive: true, force: true })
  mkdirSync(directory)
  const archive = isPacked ? resolve(base) : join(SCRATCH, 'base.tar')
  if (!isPacked) execFileSync('git', ['archive', '-o', archive, base], { cwd: ROOT })
  execFileSync('tar', ['-xf', archive, '-C', directory, ...(isPacked ? ['--strip-components=1'] : [])])
  const npm = (/** @type {string[]} */ ...parameters) =>
    execFileSync('npm', parameters, { cwd: directory, stdio: ['ignore', 'ignore', 'inherit'] })
  // Its own dependencies: those of this checkout may be others by now.
  npm(isPacked ? 'install' : 'ci', '--ignore-scripts', '--no-audit', '--no-fund', ...(isPacked ? ['--omit=dev'] : []))
  if (!isPacked) npm('run', '--silent', 'build')
  return entry
}
