#!/usr/bin/env bash
# Papa Parse 5.7.2 and csv-parser 3.2.1 guess the line break from the first chunk. If that ends between the CR and the LF,
# they take CR for the line break, and each row starts with a stray LF. csv-parse 7.0.3 is not affected. The script prints
# the first column from each parser, for the same file in one chunk and in two.
#
# Output seen: ["a","b"] ["\na","\nb"] | ["a","b"] ["\na","\nb"] | ["a","b"] ["a","b"]
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
npm install --silent --no-audit --no-fund --ignore-scripts --prefix . papaparse@5.7.2 csv-parser@3.2.1 csv-parse@7.0.3
cat > main.mjs <<'END'
import { Readable } from 'node:stream'
import { parse } from 'csv-parse'
import csvParser from 'csv-parser'
import Papa from 'papaparse'

async function readIds(parser, chunks) {
  const rows = await Readable.from(chunks.map(chunk => Buffer.from(chunk))).pipe(parser).toArray()
  return JSON.stringify(rows.map(row => row.id))
}

const parsers = [() => Papa.parse(Papa.NODE_STREAM_INPUT, { header: true }), csvParser, () => parse({ columns: true })]
const chunks = ['id,value\r', '\na,1\r\nb,2']
const results = []
for (const create of parsers) results.push(`${await readIds(create(), [chunks.join('')])} ${await readIds(create(), chunks)}`)
console.log(results.join(' | '))
END
output=$(node main.mjs)
echo "$output"
[ "$output" = '["a","b"] ["\na","\nb"] | ["a","b"] ["\na","\nb"] | ["a","b"] ["a","b"]' ]
