#!/bin/sh
# Node.js 26.15.1 and 24.24.0 (npm), with Bluebird 3.7.2.
#
# Expected: the built-in fetch() does not depend on what an application has assigned to the global Promise.
# Observed: on Node.js 26, it calls withResolvers() of the global, which Bluebird lacks, so it rejects with a TypeError.
# Output: v24.24.0 ok
#         v26.15.1 Promise.withResolvers is not a function
set -eu
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT

run() {
  npm install --silent --no-audit --no-fund --prefix "$directory/$1" "node-linux-$(node -p process.arch)@$1" bluebird@3.7.2
  cd "$directory/$1"
  node_modules/.bin/node -e '
globalThis.Promise = require("bluebird")
async function main() {
  try {
    console.log(process.version, await (await fetch("data:text/plain,ok")).text())
  } catch (error) {
    console.log(process.version, error.message)
  }
}
main()
'
}

output=$( (run 24.24.0) && (run 26.15.1))
echo "$output"
[ "$output" = "v24.24.0 ok
v26.15.1 Promise.withResolvers is not a function" ]
