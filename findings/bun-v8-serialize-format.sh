#!/usr/bin/env bash
# Bun 1.5.0: v8.serialize() does not write V8's format, and its first byte does not always show that.
#
# Node.js starts every value with 0xff and a version. Bun starts most values with a little-endian u32, but one that
# contains a Buffer with 0xff and "BUN". Neither runtime can deserialize what the other has written.
#
# Seen with Node.js 24:
#   Bun writes a Map as 0e000000, and Node.js refuses it
#   Bun writes a Buffer as ff42554e, and Node.js refuses it
#   Node.js writes a Map as ff, and Bun refuses it
set -euo pipefail
cd "$(mktemp -d)"
trap 'rm -rf "$PWD"' EXIT
npm init -y >/dev/null
package="@oven/bun-$(node -p 'process.platform + "-" + process.arch.replace("arm64", "aarch64")')"
npm install --silent --ignore-scripts "$package@1.5.0"

cat >check.mjs <<'JS'
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { deserialize, serialize } from 'node:v8'

const inBun = code => execFileSync(process.argv[2], ['-e', `const v8 = require('node:v8'); ${code}`]).toString().trim()

for (const [name, value, start] of [['Map', 'new Map()', '0e000000'], ['Buffer', 'Buffer.of(1)', 'ff42554e']]) {
  const hex = inBun(`console.log(v8.serialize(${value}).toString('hex'))`)
  assert.equal(hex.slice(0, 8), start)
  assert.throws(() => deserialize(Buffer.from(hex, 'hex')))
  console.log(`Bun writes a ${name} as ${start}, and Node.js refuses it`)
}

const hex = serialize(new Map()).toString('hex')
assert.equal(inBun(`try { v8.deserialize(Buffer.from('${hex}', 'hex')) } catch { console.log('refused') }`), 'refused')
console.log(`Node.js writes a Map as ${hex.slice(0, 2)}, and Bun refuses it`)
JS
node check.mjs "node_modules/$package/bin/bun"
