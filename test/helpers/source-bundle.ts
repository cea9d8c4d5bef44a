// Loading the hundreds of modules of src/ through Vite takes longer than most test files need for their tests. So src/ is
// bundled before a run, and each worker loads a few native modules. Failures are mapped back to the lines of src/.
import { createHash } from 'node:crypto'
import { existsSync, mkdirSync, readdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { dirname, join, posix, relative, sep } from 'node:path'
import { rolldown } from 'rolldown'
import type { Plugin } from 'vitest/config'
import { fromRoot } from './project.js'

/** Each user has a bundle, because the integration tier runs as root. */
const BUNDLE = fromRoot('build', `source-bundle-${process.getuid?.() ?? 0}`)
const LOADER = 'streams/node/load-readable-stream.cjs'

const withSlashes = (path: string): string => path.replaceAll(sep, '/')

/** A Vite plugin that resolves each import of a file in src/ to the bundle, which it first brings up to date. */
export function sourceBundle(): Plugin {
  const sources = withSlashes(fromRoot('src/'))
  let isUsed = false
  return {
    name: 'source-bundle',
    enforce: 'pre',
    config: () => ({ test: { server: { deps: { external: [/\/build\/source-bundle-/] } } } }),
    configureVitest({ vitest, project, experimental_defineCacheKeyGenerator }) {
      // These modes follow the imports of each test to the files that have changed.
      const { watch, changed, related } = vitest.config
      isUsed = !watch && !changed && !related
      experimental_defineCacheKeyGenerator(() => `bundled: ${isUsed}`)
      if (!isUsed) return
      project.config.globalSetup = [project.config.globalSetup, fromRoot('test/helpers/source-bundle.ts')].flat()
      project.config.setupFiles.push(fromRoot('test/helpers/refuse-module-mocks.ts'))
    },
    resolveId(id, importer) {
      if (!isUsed || importer === undefined || !id.startsWith('.') || !id.endsWith('.js')) return undefined
      const path = posix.join(withSlashes(dirname(importer)), id)
      return path.startsWith(sources) ? withSlashes(join(BUNDLE, path.slice(sources.length))) : undefined
    },
  }
}

/** Vitest calls this before it starts a worker. */
export async function setup(): Promise<void> {
  if (!existsSync(fromRoot('build/inspector-page.json'))) throw new Error('Run `npm run build` once before the tests.')
  const files = readdirSync(fromRoot('src'), { recursive: true, encoding: 'utf8' }).map(withSlashes).sort()
  // The command runs when its entry is loaded.
  const modules = files.filter(file => /(?<!\.d)\.ts$/.test(file) && file !== 'cli/bin.ts')
  const inputs = [...[...modules, LOADER].map(file => `src/${file}`), 'build/inspector-page.json']
  const hash = hashOf([...inputs, 'test/helpers/source-bundle.ts', 'tsconfig.json', 'package-lock.json'])
  const stamp = join(BUNDLE, 'inputs.sha256')
  if (existsSync(stamp) && readFileSync(stamp, 'utf8') === hash) return

  // If this run is interrupted, the bundle must not count as the previous one.
  replaceFile(stamp, '')
  for (const file of await bundle(modules))
    replaceFile(join(BUNDLE, file.fileName), file.type === 'chunk' ? file.code : file.source)
  replaceFile(join(BUNDLE, posix.basename(LOADER)), readFileSync(fromRoot('src', LOADER)))
  replaceFile(stamp, hash)
}

function hashOf(paths: string[]): string {
  const hash = createHash('sha256')
  for (const path of paths) hash.update(path).update(readFileSync(fromRoot(path)))
  return hash.digest('hex')
}

function isOfLog(path: string): boolean {
  return !/^(extensions|cli|event-sourcing\/scan-log)\/|rxjs/.test(withSlashes(relative(fromRoot('src'), path)))
}

/** Each module is an entry, so that a test can import any of them. */
async function bundle(modules: string[]) {
  const build = await rolldown({
    cwd: fromRoot(),
    input: Object.fromEntries(modules.map(file => [file.replace(/\.ts$/, ''), `src/${file}`])),
    platform: 'node',
    external: [/^(?!src\/|[A-Za-z]:)[@\w]/, `./${posix.basename(LOADER)}`],
    makeAbsoluteExternalsRelative: false,
    preserveEntrySignatures: 'allow-extension',
    treeshake: false,
  })
  const { output } = await build.generate({
    dir: BUNDLE,
    sourcemap: true,
    sourcemapExcludeSources: true,
    comments: false,
    chunkFileNames: '_[name].js',
    minifyInternalExports: false,
    // The other modules stay apart, so that a test loads only the optional dependencies that it needs.
    codeSplitting: { groups: [{ name: 'log', test: isOfLog }] },
  })
  await build.close()
  return output
}

/** Another run in this checkout may be loading the file, and must not see half of it. */
function replaceFile(path: string, content: string | Uint8Array): void {
  if (existsSync(path) && readFileSync(path).equals(Buffer.from(content))) return
  mkdirSync(dirname(path), { recursive: true })
  writeFileSync(`${path}.${process.pid}`, content)
  renameSync(`${path}.${process.pid}`, path)
}
