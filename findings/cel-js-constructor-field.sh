#!/usr/bin/env bash
# @marcbachmann/cel-js 8.0.0 cannot read any field of a JSON object that also has a field named "constructor".
# It reports an EvaluationError with the code unsupported_type. The same data works as a Map, so entry filters
# convert such objects.
#
# Output seen: true unsupported_type true
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
npm install --silent --no-audit --no-fund --prefix . @marcbachmann/cel-js@8.0.0
output=$(node --input-type=module <<'END'
import { evaluate } from '@marcbachmann/cel-js'
const attempt = data => {
  try {
    return evaluate('data.laps == 53', { data })
  } catch (error) {
    return error.code
  }
}
const result = { laps: 53, constructor: 'Williams' }
console.log([{ laps: 53 }, result, new Map(Object.entries(result))].map(attempt).join(' '))
END
)
echo "$output"
[ "$output" = 'true unsupported_type true' ]
