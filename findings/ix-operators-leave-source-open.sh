#!/usr/bin/env bash
# ix 7.0.0: leaving a loop over merge(), takeUntil() or bufferCountOrTime() does not close the source, although map() does.
# The finally block of a generator does not run, so a cursor stays open. Give the source an AbortSignal of its own.
#
# Output seen: map:closed merge:open takeUntil:open bufferCountOrTime:open
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
npm install --silent --no-audit --no-fund --ignore-scripts --prefix . ix@7.0.0
cat > main.mjs <<'END'
import { setTimeout as sleep } from 'node:timers/promises'
import { from, merge, of } from 'ix/asynciterable'
import { bufferCountOrTime, map, takeUntil } from 'ix/asynciterable/operators'

const operators = {
  map: map(value => value),
  merge: source => merge(source, of(0)),
  takeUntil: takeUntil(() => sleep(1000)),
  bufferCountOrTime: bufferCountOrTime(2, 1000),
}
const results = []
for (const [name, operator] of Object.entries(operators)) {
  let state = 'unread'
  async function* source() {
    try {
      state = 'open'
      for (let n = 0; n < 100; n++) yield n
    } finally {
      state = 'closed'
    }
  }
  for await (const _ of operator(from(source()))) break
  await sleep(200)
  results.push(`${name}:${state}`)
}
console.log(results.join(' '))
END
output=$(node main.mjs)
echo "$output"
[ "$output" = 'map:closed merge:open takeUntil:open bufferCountOrTime:open' ]
