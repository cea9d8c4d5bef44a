#!/bin/sh
# classic-level 3.0.0 (npm).
#
# Three values are written with sync: true, the store is closed, and one digit of the second value is changed on disk, as
# a media error might. Neither open() nor getMany() reports it. In LevelDB's write-ahead log (.log), that value and the
# intact one after it disappear. In a table file (.ldb), the changed value is returned as data. Compression is off only so
# that the script can find the digit.
#
# Output seen:
#   .log: ["a owes 100",null,null]
#   .ldb: ["a owes 100","b owes 900","c owes 100"]
set -eu
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts classic-level@3.0.0
cat >main.mjs <<'END'
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { ClassicLevel } from 'classic-level'

for (const extension of ['.log', '.ldb']) {
  const path = `store${extension}`
  const db = new ClassicLevel(path, { compression: false })
  for (const key of ['a', 'b', 'c']) await db.put(key, `${key} owes 100`, { sync: true })
  if (extension === '.ldb') await db.compactRange('a', 'z')
  await db.close()
  const file = `${path}/${readdirSync(path).find(name => name.endsWith(extension))}`
  const bytes = readFileSync(file)
  bytes.write('9', bytes.indexOf('b owes 100') + 7)
  writeFileSync(file, bytes)
  await db.open()
  console.log(`${extension}: ${JSON.stringify(await db.getMany(['a', 'b', 'c']))}`)
  await db.close()
}
END
timeout 60 node main.mjs >output
cat output
diff - output <<'END'
.log: ["a owes 100",null,null]
.ldb: ["a owes 100","b owes 900","c owes 100"]
END
