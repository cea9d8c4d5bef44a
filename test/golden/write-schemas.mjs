// Wrote format-0.1-schemas with the build of commit 508722de, and format-0.2-schemas with that of 118697fe4. Never
// regenerate those folders. Usage, in an empty directory: node write-schemas.mjs DIST, where DIST is the build of a release.
import { writeFileSync } from 'node:fs'
import { resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { ENCODINGS, importLines, readAll, sendRequest } from './schema-programs.mjs'

const { json, openWal } = await import(pathToFileURL(resolve(process.argv[2], 'index.js')))
const read = {}
for (const [name, encodingOf] of Object.entries(ENCODINGS)) {
  const wal = await openWal(name, { encoding: encodingOf(json), reserveBytes: 0 })
  await sendRequest(wal, 0)
  await importLines(wal, [1, 2])
  read[name] = await readAll(wal)
  await wal.close()
}
writeFileSync('read.json', `${JSON.stringify(read, null, 2)}\n`)
