#!/bin/sh
# winston 3.19.0, Linux.
#
# Expected: a File transport with maxsize and zippedArchive, and without maxFiles, keeps every line.
# Observed: after a restart, it numbers its files from the start again, and overwrites the archives of the first run.
# With tailable and a high maxFiles, all lines stay.
# Output: of the first run's 22 lines, 2 are left, and 22 with tailable
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
npm init -y >/dev/null
npm install --silent --no-audit --no-fund winston@3.19.0

cat >write.js <<'JS'
const { setTimeout: sleep } = require('node:timers/promises')
const winston = require('winston')
const [folder, run] = process.argv.slice(2)
const options = folder === 'tailable' ? { tailable: true, maxFiles: 100 } : {}
const file = new winston.transports.File({ filename: `${folder}/app.log`, maxsize: 500, zippedArchive: true, ...options })
const logger = winston.createLogger({ transports: [file] })
async function main() {
  for (let line = 0; line < 22; line++) {
    await sleep(200)
    logger.info(`${run} ${line}`.padEnd(70))
  }
}
main()
JS
kept() {
  node write.js "$1" first
  [ "$(zcat -f "$1"/* | grep -c first)" = 22 ]
  node write.js "$1" second
  zcat -f "$1"/* | grep first | wc -l
}
plain=$(kept plain)
tailable=$(kept tailable)
echo "of the first run's 22 lines, $plain are left, and $tailable with tailable"
[ "$plain" -lt 22 ] && [ "$tailable" = 22 ]
