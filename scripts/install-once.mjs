import { execSync } from 'node:child_process'
import { statSync } from 'node:fs'
import { join } from 'node:path'

/** Installs the dependencies of a folder that has its own package.json, unless they are newer than its lock file. */
export function installOnce(folder) {
  const changedAt = path => statSync(join(folder, path), { throwIfNoEntry: false })?.mtimeMs ?? 0
  if (changedAt('node_modules/.package-lock.json') > changedAt('package-lock.json')) return

  console.error(`Installing the tools in ${folder}...`)
  execSync('npm ci --ignore-scripts --include=dev', { cwd: folder, stdio: ['ignore', 'ignore', 'inherit'] })
}
