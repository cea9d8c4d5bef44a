#!/usr/bin/env bash
# csv-parser 3.2.1 unescapes doubled quotes in place, in the Buffer that was written to it. The row is right, but another
# reader of the same chunk, such as a log that keeps the raw file, gets changed bytes. Give the parser copies.
# The script prints the parsed field, and then the input line after parsing.
#
# Output seen: say "hi" now | 1,"say "hi" nowow"
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
npm install --silent --no-audit --no-fund --ignore-scripts --prefix . csv-parser@3.2.1
cat > main.mjs <<'END'
import csv from 'csv-parser'
const chunk = Buffer.from('id,text\n1,"say ""hi"" now"\n')
const [row] = await csv().end(chunk).toArray()
console.log(`${row.text} | ${chunk.toString().split('\n')[1]}`)
END
output=$(node main.mjs)
echo "$output"
[ "$output" = 'say "hi" now | 1,"say "hi" nowow"' ]
