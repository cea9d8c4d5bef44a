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

  it('is packed without a script that npm counts as an install script, and is the same afterwards', () => {
    const cwd = workingDirectory()
    const text = `${JSON.stringify({ ...manifest, scripts: { ...manifest.scripts, build: 'node --version' } }, null, 2)}\n`
    writeFileSync(join(cwd, 'package.json'), text)
    cpSync(fromRoot(GIT_BUILD), join(cwd, GIT_BUILD))
    expect(spawnSync('npm', ['pack'], { cwd }).status).toBe(0)

    const tarball = `${manifest.name}-${manifest.version}.tgz`
    const packed = spawnSync('tar', ['-xzOf', tarball, 'package/package.json'], { cwd, encoding: 'utf8' })
    const { scripts } = JSON.parse(packed.stdout)
    for (const name of ['preinstall', 'install', 'postinstall', 'prepare']) expect(scripts).not.toHaveProperty(name)
    expect(readFileSync(join(cwd, 'package.json'), 'utf8')).toBe(text)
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
