// Runs the tour. It is bundled straight from src/, so that it waits for neither the inspector nor the declarations.
import { spawnSync } from 'node:child_process'
import { cpSync } from 'node:fs'
import { resolve } from 'node:path'

console.log('Building examples/support/tour.ts, which imports 20,000 flights and is killed on the way...')
const { build } = await import('rolldown')
await build({
  input: 'examples/support/tour.ts',
  platform: 'node',
  // The tour has `await using`, which Node.js parses only from version 24. The helper is in @oxc-project.
  transform: { target: 'node20' },
  external: [/^(?!walrus-wal$|@oxc-project\/|examples\/|[A-Za-z]:)[@\w]/, './load-readable-stream.cjs'],
  makeAbsoluteExternalsRelative: false,
  resolve: { alias: { 'walrus-wal': resolve('src/index.ts') } },
  output: { dir: 'build/demo', codeSplitting: false },
})
cpSync('src/streams/node/load-readable-stream.cjs', 'build/demo/load-readable-stream.cjs')

process.exitCode = spawnSync(process.execPath, ['build/demo/tour.js'], { stdio: 'inherit' }).status ?? 1
