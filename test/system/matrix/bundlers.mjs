// Bundles smoke.mjs with each bundler and runs the result in another directory, without the flock command.
import { chmodSync, cpSync, writeFileSync } from 'node:fs'
import { isSelected, Project, report, runIsolated, smokeFailure } from './lib.mjs'

/** By the case that needs them. Installing takes longer than bundling, so only selected cases get theirs. */
const PACKAGES = {
  rollup: ['rollup@4', '@rollup/plugin-commonjs@29', '@rollup/plugin-node-resolve@16'],
  rolldown: ['rolldown@1.2.19'],
  webpack: ['webpack@5', 'webpack-cli@6'],
  'vite SSR': ['vite@8'],
  ncc: ['@vercel/ncc@0.38'],
  'single executable application': ['postject@1.0.0-alpha.6'],
  'bun build --compile': ['bun@1'],
}
const packages = Object.entries(PACKAGES).flatMap(([name, needed]) => (isSelected(name) ? needed : []))
const project = new Project(['rxjs@7.8.2', 'esbuild@0.28.2', ...packages], { scripts: ['esbuild', 'bun'] })
project.copy('smoke.mjs')
const node = process.execPath
const outputPath = name => project.path('out', name)
const bundled = (file, command, ...args) => {
  project.must(command, ...args)
  return smokeFailure(runIsolated(project, file, node, '%'))
}
const esbuild =
  (name, ...args) =>
  () =>
    bundled(
      outputPath(name),
      project.bin('esbuild'),
      'smoke.mjs',
      '--bundle',
      '--platform=node',
      `--outfile=${outputPath(name)}`,
      ...args,
    )

function webpack() {
  project.write(
    'webpack.config.mjs',
    `export default { target: 'node', mode: 'production', optimization: { minimize: false }, entry: './smoke.mjs', output: { path: ${JSON.stringify(outputPath('.'))}, filename: 'webpack.cjs' } }`,
  )
  project.must(project.bin('webpack'), '--config', 'webpack.config.mjs')
  const start = (...args) => smokeFailure(runIsolated(project, outputPath('webpack.cjs'), node, ...args))
  // Under pm2, the main program is a launcher in another folder.
  project.write('launcher.cjs', 'require(process.argv.pop())')
  return start('%') ?? start(project.path('launcher.cjs'), '%')
}

function rollup() {
  project.write(
    'rollup.config.mjs',
    `import commonjs from '@rollup/plugin-commonjs'
import { nodeResolve } from '@rollup/plugin-node-resolve'
export default { input: 'smoke.mjs', external: /^node:/, plugins: [nodeResolve({ preferBuiltins: true }), commonjs()], output: { file: ${JSON.stringify(outputPath('rollup.mjs'))}, inlineDynamicImports: true } }`,
  )
  return bundled(outputPath('rollup.mjs'), project.bin('rollup'), '--config', 'rollup.config.mjs')
}

function vite() {
  project.write(
    'vite.config.mjs',
    `export default { ssr: { noExternal: true }, build: { ssr: 'smoke.mjs', outDir: 'out/vite', rolldownOptions: { output: { entryFileNames: 'vite.mjs' } } } }`,
  )
  return bundled(outputPath('vite/vite.mjs'), project.bin('vite'), 'build')
}

function ncc() {
  project.must(project.bin('ncc'), 'build', 'smoke.mjs', '--out', outputPath('ncc'))
  return smokeFailure(runIsolated(project, outputPath('ncc'), node, 'ncc/index.mjs'))
}

function bunCompile() {
  project.must(project.bin('bun'), 'build', '--compile', 'smoke.mjs', '--outfile', outputPath('bun-program'))
  return smokeFailure(runIsolated(project, outputPath('bun-program')))
}

/** Builds a Node.js single executable application. */
function sea() {
  const program = outputPath('sea.cjs')
  project.must(
    project.bin('esbuild'),
    'smoke.mjs',
    '--bundle',
    '--platform=node',
    '--format=cjs',
    `--outfile=${program}`,
  )
  writeFileSync(
    project.path('sea.json'),
    JSON.stringify({ main: program, output: outputPath('sea.blob'), disableExperimentalSEAWarning: true }),
  )
  project.must(node, '--experimental-sea-config', 'sea.json')
  cpSync(node, outputPath('sea-program'))
  chmodSync(outputPath('sea-program'), 0o755)
  project.must(
    project.bin('postject'),
    outputPath('sea-program'),
    'NODE_SEA_BLOB',
    outputPath('sea.blob'),
    '--sentinel-fuse',
    'NODE_SEA_FUSE_fce680ab2cc467b6e072b8b5df1996b2',
  )
  return smokeFailure(runIsolated(project, outputPath('sea-program')))
}

/** Checks the bundle size of a program that imports a single export. */
function checkSize(name, limit, ...args) {
  project.write('one.mjs', `import { ${name} } from 'walrus-wal'\nconsole.log(${name})`)
  const text = project.must(
    project.bin('esbuild'),
    'one.mjs',
    '--bundle',
    '--platform=node',
    '--format=esm',
    '--minify',
    ...args,
  )
  return text.length < limit ? undefined : `${text.length} bytes, limit ${limit}`
}

await report('bundlers', [
  ['esbuild, ES module', esbuild('esbuild.mjs', '--format=esm')],
  ['esbuild, ES module, minified', esbuild('esbuild-min.mjs', '--format=esm', '--minify')],
  [
    'esbuild, ES module, other conditions',
    esbuild('esbuild-production.mjs', '--format=esm', '--conditions=production'),
  ],
  ['esbuild, CommonJS', esbuild('esbuild.cjs', '--format=cjs')],
  ['esbuild, CommonJS for es2017', esbuild('esbuild-2017.cjs', '--format=cjs', '--target=es2017')],
  [
    'esbuild, CommonJS for es2017, minified',
    esbuild('esbuild-2017-min.cjs', '--format=cjs', '--target=es2017', '--minify'),
  ],
  ['rollup', rollup],
  [
    'rolldown',
    () =>
      bundled(
        outputPath('rolldown.mjs'),
        project.bin('rolldown'),
        'smoke.mjs',
        '--platform',
        'node',
        '--file',
        outputPath('rolldown.mjs'),
      ),
  ],
  ['webpack', webpack],
  ['vite SSR', vite],
  ['ncc', ncc],
  ['single executable application', sea],
  ['bun build --compile', bunCompile],
  ['bundle size of text()', () => checkSize('text', 3000)],
  ['bundle size of lines() without readable-stream', () => checkSize('lines', 23_500, '--external:readable-stream')],
])
project.remove()
