#!/bin/sh
# readable-stream 4.8.0, and node:stream of Node.js 20.20.2 and 24.24.0.
#
# Expected: pipeline() rejects with ERR_STREAM_PREMATURE_CLOSE if its destination is destroyed before it has finished.
# Observed: once end() was called, a destroy() without an error counts as success, although final() has not completed and
# 'finish' is never emitted. A Writable that flushes in final() must turn that into an error itself.
#
# Output seen: pipeline resolved, writableFinished false
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
npm install --prefix . --silent --no-audit --no-fund --ignore-scripts readable-stream@4.8.0
node --input-type=module -e "
import assert from 'node:assert/strict'
import stream from 'readable-stream'

const sink = new stream.Writable({
  write: (_chunk, _encoding, done) => done(),
  final: () => setImmediate(() => sink.destroy()),
})
const outcome = await stream.promises.pipeline(['a'], sink).then(() => 'resolved', error => error.code)
console.log('pipeline ' + outcome + ', writableFinished ' + sink.writableFinished)
assert.deepEqual([outcome, sink.writableFinished], ['resolved', false])
"
