// Builds dist/: the inspector page (Vite), the bundles (rolldown) and the declarations (tsc, then rolldown).
import { execFileSync } from 'node:child_process'
import { cpSync, rmSync, writeFileSync } from 'node:fs'
import { build } from 'rolldown'
import bundles, { declarations } from '../rolldown.config.mjs'
import { inspectorPage } from './inspector-page.mjs'

rmSync('dist', { recursive: true, force: true })
await inspectorPage(process.cwd())
await build(bundles)
cpSync('src/streams/load-readable-stream.cjs', 'dist/load-readable-stream.cjs')

execFileSync(process.execPath, ['node_modules/typescript/bin/tsc', '-p', 'tsconfig.build.json'], {
  stdio: 'inherit',
  timeout: 600_000,
})
await build(declarations)
// TypeScript takes the module format of a declaration file from the nearest package.json.
cpSync('dist/types', 'dist/types-cjs', { recursive: true })
writeFileSync('dist/types-cjs/package.json', '{ "type": "commonjs" }\n')
