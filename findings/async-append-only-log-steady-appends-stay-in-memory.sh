#!/bin/sh
# async-append-only-log 4.3.10, Linux.
#
# Expected: writeTimeout bounds the time for which a record is only in memory.
# Observed: each append restarts the timer. While records keep arriving within writeTimeout, nothing is written, not even full
# blocks, and onDrain() does not call back. The default is 250 ms. The script uses 2 s, so that a busy machine makes no gap.
#
# Output seen:
#   after 8 s of appends: 0 of 400 drained, 0 bytes in the file
#   after a pause: 400 of 400 drained, 458752 bytes in the file
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts async-append-only-log@4.3.10
cat >main.mjs <<'END'
import { statSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import open from 'async-append-only-log'

const log = open('log', { writeTimeout: 2000 })
let drained = 0
function report(when) {
  console.log(`${when}: ${drained} of 400 drained, ${statSync('log', { throwIfNoEntry: false })?.size ?? 0} bytes in the file`)
}

for (let i = 0; i < 400; i++) {
  log.append(Buffer.alloc(1000, 'x'), () => log.onDrain(() => drained++))
  await sleep(20)
}
report('after 8 s of appends')
log.onDrain(() => report('after a pause'))
END
node main.mjs >output
cat output
diff - output <<'END'
after 8 s of appends: 0 of 400 drained, 0 bytes in the file
after a pause: 400 of 400 drained, 458752 bytes in the file
END
