#!/usr/bin/env bash
# cobs 0.2.1: decodeStream() emits 'end' as soon as its source does, although it still has frames in its buffer. A sink that
# applies backpressure never gets those, and pipeline() resolves. The script sends 100 frames of one byte. It prints how
# many reach a sink that completes each write at once, and one that does so in the next turn of the event loop.
#
# Output seen: 100 10
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
npm install --silent --no-audit --no-fund --ignore-scripts --prefix . cobs@0.2.1
cat > main.mjs <<'END'
import { Readable, Writable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import cobs from 'cobs'

async function countReceived(complete) {
  const frames = Array.from({ length: 100 }, () => cobs.encode(Buffer.from('a'), true))
  let received = 0
  const sink = new Writable({
    highWaterMark: 10,
    write(chunk, _, callback) {
      received += chunk.length
      complete(callback)
    },
  })
  await pipeline(Readable.from(frames), cobs.decodeStream(), sink)
  return received
}
console.log(`${await countReceived(callback => callback())} ${await countReceived(setImmediate)}`)
END
output=$(node main.mjs)
echo "$output"
[ "$output" = '100 10' ]
