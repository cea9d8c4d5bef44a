import { cpSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { assertBuildIsFresh, fromRoot, projectRoot } from './project.js'
import { execFileSync, spawnSync } from './sync-process.js'
import { tempDirectory } from './temp-directory.js'

/** A temporary project that has installed the package from its tarball. */
export class Consumer {
  readonly directory = tempDirectory('consumer')

  constructor() {
    assertBuildIsFresh()
    this.write('package.json', JSON.stringify({ name: 'consumer', private: true, type: 'module' }))
    this.#npm('install', '--engine-strict', '--ignore-scripts', '--prefer-offline', '--no-audit', pack(this.directory))
  }

  /** Copies a package from this repository's node_modules. */
  addPackage(name: string): void {
    cpSync(fromRoot('node_modules', name), join(this.directory, 'node_modules', name), { recursive: true })
  }

  addPackageWithDependencies(name: string): void {
    for (const each of closureOf([name])) this.addPackage(each)
  }

  write(name: string, text: string): void {
    mkdirSync(this.directory, { recursive: true })
    writeFileSync(join(this.directory, name), text)
  }

  /** Runs Node.js in the project and returns its exit code and combined output. */
  node(...args: string[]): { status: number | null; output: string } {
    const options = { cwd: this.directory, encoding: 'utf8' } as const
    const { status, stdout, stderr } = spawnSync(process.execPath, args, options)
    return { status, output: `${stdout}${stderr}`.trim() }
  }

  remove(): void {
    rmSync(this.directory, { recursive: true })
  }

  #npm(...args: string[]): void {
    execFileSync('npm', args, { cwd: this.directory, stdio: ['ignore', 'ignore', 'inherit'] })
  }
}

function pack(destination: string): string {
  const args = ['pack', '--silent', '--ignore-scripts', '--pack-destination', destination]
  const name = execFileSync('npm', args, {
    cwd: projectRoot,
    encoding: 'utf8',
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  return join(destination, name.trim())
}

/** Returns the packages and their transitive dependencies. */
function closureOf(names: readonly string[], found = new Set<string>()): Set<string> {
  for (const name of names) {
    if (found.has(name)) continue
    found.add(name)
    closureOf(Object.keys(manifestOf(join('node_modules', name)).dependencies ?? {}), found)
  }
  return found
}

function manifestOf(directory: string): { dependencies?: Record<string, string> } {
  return JSON.parse(readFileSync(fromRoot(directory, 'package.json'), 'utf8'))
}
