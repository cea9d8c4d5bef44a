import { cpSync, existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { assertBuildIsFresh, fromRoot } from '../../helpers/project.js'
import { workingDirectory } from '../../helpers/samples/run-examples.js'
import { spawnSync } from '../../helpers/sync-process.js'

const manifest = JSON.parse(readFileSync(fromRoot('package.json'), 'utf8'))
const GIT_BUILD = 'scripts/build-for-git-install.mjs'

describe('package.json', () => {
  it('exports only files that the build produces', () => {
    assertBuildIsFresh()
    const files = JSON.stringify([manifest.exports, manifest.typesVersions]).match(/\.\/dist\/[^"]+/g) ?? []
    expect(files.length).toBeGreaterThan(10)
    expect(files.filter(file => !existsSync(fromRoot(file)))).toEqual([])
  })

  it('has a changelog entry for its version', () => {
    expect(readFileSync(fromRoot('CHANGELOG.md'), 'utf8')).toContain(`\n## [${manifest.version}]\n`)
  })

  it('is built once by "npm pack --json", which prints only JSON, packs no install script and leaves it as it was', () => {
    const cwd = workingDirectory()
    for (const file of ['package.json', GIT_BUILD]) cpSync(fromRoot(file), join(cwd, file))
    const build = "import fs from 'node:fs'; fs.mkdirSync('dist'); fs.writeFileSync('dist/index.js', '')"
    writeFileSync(join(cwd, 'scripts/build.mjs'), build)

    const { status, stdout } = spawnSync('npm', ['pack', '--json', '--ignore-scripts=false'], { cwd, encoding: 'utf8' })
    expect(status).toBe(0)
    expect(Object.values(JSON.parse(stdout))).toMatchObject([
      { files: expect.arrayContaining([expect.objectContaining({ path: 'dist/index.js' })]) },
    ])
    expect(readFileSync(join(cwd, 'package.json'), 'utf8')).toBe(readFileSync(fromRoot('package.json'), 'utf8'))

    const project = workingDirectory()
    writeFileSync(join(project, 'package.json'), '{}')
    const tarball = join(cwd, `walrus-wal-${manifest.version}.tgz`)
    const install = ['install', '--strict-allow-scripts', '--ignore-scripts=false', '--omit=optional', tarball]
    expect(spawnSync('npm', install, { cwd: project, encoding: 'utf8' })).toMatchObject({ status: 0 })
    const installed = JSON.parse(readFileSync(join(project, 'node_modules/walrus-wal/package.json'), 'utf8'))
    expect(installed.scripts).not.toHaveProperty('prepare')
  })

  it('fails an install from Git that lacks the build tools, and names the step that works', () => {
    const cwd = workingDirectory()
    for (const file of ['package.json', GIT_BUILD]) cpSync(fromRoot(file), join(cwd, file))
    const result = spawnSync('npm', ['run', 'prepare'], { cwd, encoding: 'utf8' })
    expect(result).toMatchObject({ status: 1, stderr: expect.stringContaining('npm ci && npm pack') })
  })

  it('accepts only RxJS 7, because walrus-wal/rxjs cannot be imported with version 9', () => {
    expect(manifest.peerDependencies.rxjs).toBe('^7.8.0')
  })

  it('installs no dependency that has an install script', () => {
    const { packages } = JSON.parse(readFileSync(fromRoot('package-lock.json'), 'utf8'))
    expect(Object.keys(packages).filter(path => packages[path].hasInstallScript && !packages[path].dev)).toEqual([])
  })

  it("pins koffi's binaries to one version, because koffi does not document their direct use", () => {
    expect([...new Set(Object.values(manifest.optionalDependencies))]).toEqual([expect.stringMatching(/^[\d.]+$/)])
  })

  it.each([
    { repository: undefined, readme: 'Install it.', status: 1, printed: 'no "repository" field' },
    {
      repository: 'example/walrus',
      readme: 'It is not on\nnpm yet.',
      status: 1,
      printed: 'Update its Install section',
    },
    { repository: 'example/walrus', readme: 'Install it.', status: 0, printed: '' },
  ])(
    'checks the repository $repository and the README $readme before publishing',
    ({ repository, readme, status, printed }) => {
      const cwd = workingDirectory()
      cpSync(fromRoot('scripts/check-release.mjs'), join(cwd, 'scripts/check-release.mjs'))
      writeFileSync(join(cwd, 'package.json'), JSON.stringify({ ...manifest, repository }))
      writeFileSync(join(cwd, 'README.md'), readme)
      const result = spawnSync('npm', ['run', 'prepublishOnly'], { cwd, encoding: 'utf8' })
      expect(result).toMatchObject({ status, stderr: expect.stringContaining(printed) })
    },
  )

  it('has no install scripts', () => {
    expect(Object.keys(manifest.scripts).filter(name => /install$/.test(name))).toEqual([])
  })
})
