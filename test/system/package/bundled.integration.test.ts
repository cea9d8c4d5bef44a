import { readFileSync } from 'node:fs'
import { rolldown } from 'rolldown'
import { beforeAll, describe, expect, it } from 'vitest'
import { assertBuildIsFresh, fromRoot } from '../../helpers/project.js'

/** Returns the minified bundle of a program that imports the given exports. */
async function bundleWith(names: string): Promise<string> {
  const program = {
    name: 'program',
    resolveId: (id: string) => (id === 'program' ? id : id === 'walrus-wal' ? fromRoot('dist/index.js') : null),
    load: (id: string) => (id === 'program' ? `import { ${names} } from 'walrus-wal'\nconsole.log(${names})` : null),
  }
  const bundled = await rolldown({
    input: 'program',
    platform: 'node',
    external: [/^node:/, 'readable-stream'],
    plugins: [program],
  })
  const { output } = await bundled.generate({ minify: true, codeSplitting: false })
  await bundled.close()
  return output[0].code
}

beforeAll(() => assertBuildIsFresh())

/** The files of dist/ and the built-in modules that importing a file of dist/ loads. */
function loadedBy(file: string, loaded = new Set<string>()): Set<string> {
  const source = readFileSync(fromRoot(`dist/${file}`), 'utf8')
  for (const [, name] of source.matchAll(/^import .*from "(.+)";$/gm)) {
    const isNewFile = name!.startsWith('./') && !loaded.has(name!)
    loaded.add(name!)
    if (isNewFile) loadedBy(name!, loaded)
  }
  return loaded
}

it.each(['index.js', 'shared.js'])('starts %s with four more files, and without the costly built-in modules', file => {
  const loaded = [...loadedBy(file)]
  expect(loaded).toContain('./core.js')
  expect(loaded.filter(name => name.startsWith('./')).length).toBeLessThanOrEqual(4)
  expect(loaded.filter(name => /^node:(crypto|fs|stream|zlib)$/.test(name))).toEqual([])
})

describe('tree shaking', () => {
  // lines() also needs WalError, option validation, and the checks of its input and its pipeline.
  it.each([
    ['text', 3000],
    ['bytes', 3000],
    ['lines', 23_500],
  ])('bundles %s() in less than %i bytes', async (name, maxBytes) => {
    const { length } = await bundleWith(name)
    expect(length).toBeGreaterThan(300)
    expect(length).toBeLessThan(maxBytes)
  })

  it('includes the engine for openWal()', async () => {
    expect((await bundleWith('openWal')).length).toBeGreaterThan(100_000)
  })
})
