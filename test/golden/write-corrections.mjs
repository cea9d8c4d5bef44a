// Wrote format-0.4-corrections with the build of commit 4eff08bce, which is release 0.4. Never regenerate that folder.
// Usage, in an empty directory: node write-corrections.mjs DIST, where DIST is the build of a release.
import { syncBuiltinESMExports } from 'node:module'
import os from 'node:os'
import { resolve } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { pathToFileURL } from 'node:url'
import { z } from 'zod'

os.hostname = () => 'example'
syncBuiltinESMExports()

const { json, openWal } = await import(pathToFileURL(resolve(process.argv[2], 'index.js')))
const open = (name, options) => openWal(name, { encoding: json(), reserveBytes: 0, ...options })
const uniqueBy = ({ id }) => id
const newestBy = ({ revision }) => revision

/** The first correction is in a sealed segment. The second replaces it, and is in the active one. */
async function writeCorrections(format) {
  const wal = await open(format, { format })
  const records = [
    { id: 'a', cents: 1, revision: 1 },
    { id: 'b', cents: 10, revision: 1 },
    { id: 'a', cents: 2, revision: 2 },
    { id: 'a', cents: 3, revision: 3 },
  ]
  await pipeline(records, wal.writable({ uniqueBy, newestBy, rotateBy: ({ revision }) => Math.floor(revision / 3) }))
  await wal.close()
}

/** The keys are the ids as the schema has converted them. Only the first entry needs the digest of its spelling. */
async function writeSpellings() {
  const wal = await open('spellings', { encoding: json({ schema: z.object({ id: z.string().toLowerCase() }) }) })
  await pipeline([{ id: 'Ab-1' }, { id: 'ab-2' }], wal.writable({ uniqueBy }))
  await wal.close()
}

/** Nine segments with four ids each. A writer merges the filters of the first eight only after many lookups. */
async function writeFilter() {
  const records = Array.from({ length: 36 }, (_, n) => ({ id: `id-${(n * 13) % 36}`, n }))
  const first = await open('filter')
  await pipeline(records, first.writable({ uniqueBy, rotateBy: ({ n }) => Math.floor(n / 4) }))
  await first.close()

  const wal = await open('filter')
  for (let n = 0; n < 10_000; n++) await wal.version(`${n}`)
  await wal.close()
}

await writeCorrections('binary')
await writeCorrections('ndjson')
await writeSpellings()
await writeFilter()
