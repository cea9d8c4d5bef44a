#!/bin/sh
# node:stream of Node.js 24.24.0, against readable-stream 4.7.0. Run it with Node.js 24.
#
# Expected: a minor collection frees a new stream that nothing refers to.
# Observed: each Writable of node:stream is promoted to the old generation, with all that it points to. Its state assigns an
# arrow function to `onwrite`, and V8 allocates a function that is assigned to a property in the old generation.
# readable-stream uses bind() there. The optimizers are off, so that compiled code does not count as growth.
#
# Output seen:
#   Readable: freed
#   Writable: promoted
#   readable-stream's Writable: freed
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts readable-stream@4.7.0
cat >main.mjs <<'END'
import { Readable, Writable } from 'node:stream'
import { getHeapSpaceStatistics } from 'node:v8'
import userland from 'readable-stream'

function oldBytes() {
  for (let i = 0; i < 2; i++) gc({ type: 'minor' })
  return getHeapSpaceStatistics().find(space => space.space_name === 'old_space').space_used_size
}

for (const [name, Stream] of Object.entries({ Readable, Writable, "readable-stream's Writable": userland.Writable })) {
  gc()
  const before = oldBytes()
  for (let i = 0; i < 100; i++) new Stream().payload = Array(5000).fill(0)
  console.log(`${name}: ${(oldBytes() - before) / 100 > 15_000 ? 'promoted' : 'freed'}`)
}
END
node --expose-gc --no-opt --no-maglev --no-concurrent-sweeping --no-incremental-marking --min-semi-space-size=32 main.mjs >output
cat output
diff - output <<'END'
Readable: freed
Writable: promoted
readable-stream's Writable: freed
END
