import { createReadStream, renameSync, writeFileSync } from 'node:fs'

/** Passes the file's complete and valid lines to `store`, in the SQLite transaction that records the file's offset. */
export async function importLines(db, path, store) {
  db.exec('CREATE TABLE progress AS SELECT 0 offset')
  const advance = db.prepare('UPDATE progress SET offset = offset + ?')
  const commit = db.transaction(bytes => {
    const records = []
    for (const line of bytes.toString().split('\n').slice(0, -1)) {
      try {
        records.push(JSON.parse(line))
      } catch {
        // An invalid line is skipped.
      }
    }
    store(records)
    advance.run(bytes.length)
  })

  let rest = Buffer.alloc(0)
  for await (const chunk of createReadStream(path, { highWaterMark: 256 * 1024 })) {
    const bytes = Buffer.concat([rest, chunk])
    const end = bytes.lastIndexOf('\n') + 1
    commit(bytes.subarray(0, end))
    rest = bytes.subarray(end)
  }
}

/** Replaces a JSON file atomically. */
export function publish(path, value) {
  writeFileSync(`${path}.tmp`, JSON.stringify(value))
  renameSync(`${path}.tmp`, path)
}
