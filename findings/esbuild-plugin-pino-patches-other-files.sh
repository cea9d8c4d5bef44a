#!/bin/sh
# esbuild-plugin-pino 2.3.3 with esbuild 0.25.8 and pino 10.1.0, Linux.
#
# Expected: the plugin adds its code, which tells pino where the worker bundles are, only to pino's own entry file.
# Observed: it goes by the end of the file name, and adds that code to an application file called my-pino.js.
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
npm init -y >/dev/null
npm install --silent --no-audit --no-fund esbuild-plugin-pino@2.3.3 esbuild@0.25.8 pino@10.1.0

cat >run.js <<'JS'
const { readFileSync, writeFileSync } = require('node:fs')
const { build } = require('esbuild')
const plugin = require('esbuild-plugin-pino')

// The application's file does not use pino at all.
async function isPatched(name) {
  writeFileSync(`${name}.js`, 'console.log("hello")')
  const outdir = `out-${name}`
  await build({ entryPoints: [`${name}.js`], bundle: true, platform: 'node', outdir, plugins: [plugin({ transports: [] })] })
  const found = readFileSync(`${outdir}/${name}.js`, 'utf8').includes('__bundlerPathsOverrides')
  console.log(`${name}.js: ${found ? 'patched' : 'unchanged'}`)
  return found
}
;(async () => {
  process.exitCode = !(await isPatched('my-logger')) && (await isPatched('my-pino')) ? 0 : 1
})()
JS
node run.js
