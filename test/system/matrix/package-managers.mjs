// Installs the tarball with each package manager's default settings, and the last commit from its git URL. Then opens a
// log without the flock command.
import { mkdirSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { Project, report, root, run } from './lib.mjs'

const tools = ['pnpm@12.31.0', 'yarn1@npm:yarn@1.22.22', 'yarn4@npm:@yarnpkg/cli-dist@4.19.0', 'bun@1']
const project = new Project(tools, { scripts: ['pnpm', 'bun'] })
const registry = project.must('npm', 'config', 'get', 'registry')
const node = process.execPath
const yarn = version => [node, project.path('node_modules', `yarn${version}`, 'bin', 'yarn.js')]

const env = {
  // `npm run` passes the settings of this repository on in variables.
  ...Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith('npm_'))),
  npm_config_registry: registry,
  YARN_REGISTRY: registry,
}

const PROGRAM = `
  process.env.PATH = '/nonexistent'
  const { openWal } = await import('walrus-wal')
  const wal = await openWal('log')
  console.log(await openWal('log').catch(error => error.code))
  await wal.close()`

/** What a package manager prints if it has run or skipped the script of a dependency. */
const ABOUT_SCRIPTS = /script|postinstall|\bbuilds\b|must be built/i

function check(name, install, { start = [node], variables, mayNameScripts = false } = {}) {
  const cwd = project.path(name)
  mkdirSync(cwd)
  project.write(`${name}/package.json`, '{ "private": true }')
  project.write(`${name}/main.mjs`, PROGRAM)
  // Otherwise Yarn takes the folder for a part of the outer project.
  if (name.startsWith('yarn')) project.write(`${name}/yarn.lock`, '')
  const options = { cwd, env: { ...env, ...variables } }

  const installed = run(options, ...install)
  if (installed.status !== 0 || (!mayNameScripts && ABOUT_SCRIPTS.test(installed.output)))
    return `exit code ${installed.status}\n${installed.output}`
  const started = run(options, ...start, 'main.mjs')
  return started.status === 0 && started.output.includes('WAL_LOCKED') ? undefined : started.output
}

// Otherwise the programs would also find the packages of the outer project.
project.removePackages('walrus-wal', '@koromix')
// Packing builds, so it runs in a clone, which leaves this dist/ alone.
const clone = project.path('clone')
project.must('git', 'clone', '--quiet', root, clone)
symlinkSync(join(root, 'node_modules'), join(clone, 'node_modules'))
const tarball = project.path(project.must('npm', 'pack', '--silent', clone).split('\n').at(-1))
const gitUrl = `git+${pathToFileURL(root)}`

await report('package managers', [
  ['npm', () => check('npm', ['npm', 'install', '--no-audit', '--no-fund', '--strict-allow-scripts', tarball])],
  [
    'npm from git',
    () =>
      check('npm-git', ['npm', 'install', '--no-audit', '--no-fund', '--allow-git=root', gitUrl], {
        mayNameScripts: true,
      }),
  ],
  ['pnpm', () => check('pnpm', [project.bin('pnpm'), 'add', tarball, '--store-dir', project.path('store')])],
  ['Yarn 1', () => check('yarn1', [...yarn(1), 'add', `file:${tarball}`, '--cache-folder', project.path('cache')])],
  [
    "Yarn 4 with Plug'n'Play",
    () =>
      check('yarn4', [...yarn(4), 'add', `walrus-wal@file:${tarball}`], {
        start: [...yarn(4), 'node'],
        variables: {
          YARN_REGISTRY: undefined,
          YARN_NPM_REGISTRY_SERVER: registry,
          YARN_UNSAFE_HTTP_WHITELIST: new URL(registry).hostname,
          YARN_GLOBAL_FOLDER: project.path('yarn-global'),
          YARN_ENABLE_TELEMETRY: '0',
        },
      }),
  ],
  ['Bun', () => check('bun', [project.bin('bun'), 'add', tarball])],
])
project.remove()
