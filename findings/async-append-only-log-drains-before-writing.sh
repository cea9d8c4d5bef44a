#!/bin/sh
# async-append-only-log 4.3.10, Linux.
#
# Expected: onDrain() calls back once the earlier appends are on disk, as its README says.
# Observed: if a record is appended while its block is being synced, onDrain() calls back at the end of that sync. The record
# is not in the file yet, so a process that acknowledges it and is then killed loses it.
# The script wraps fs.fsync() only to append at that moment.
#
# Output seen:
#   first: drained, in the file: true
#   second: drained, in the file: false
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts async-append-only-log@4.3.10
cat >main.mjs <<'END'
import fs from 'node:fs'
import open from 'async-append-only-log'

const log = open('log')
function store(text) {
  const report = () => console.log(`${text}: drained, in the file: ${fs.readFileSync('log').includes(text)}`)
  log.append(Buffer.from(text), () => log.onDrain(report))
}

const { fsync } = fs
fs.fsync = (...args) => {
  fs.fsync = fsync
  fsync(...args)
  queueMicrotask(() => store('second'))
}
store('first')
END
node main.mjs >output
cat output
diff - output <<'END'
first: drained, in the file: true
second: drained, in the file: false
END
