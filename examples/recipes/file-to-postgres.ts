// Delivers a file with one JSON object on each line to PostgreSQL, and then ends. Kill it or run it again: each valid line
// becomes exactly one row. It needs the table `readings` of docs/guides/postgres.md.
// Every run must open the same log, so give it an absolute path in production.
import { appendFileSync, createReadStream } from 'node:fs'
import { resolve } from 'node:path'
import { pipeline } from 'node:stream/promises'
import pg from 'pg'
import { json, openWal } from 'walrus-wal'
import { projectToPostgres } from 'walrus-wal/postgres'
import { z } from 'zod'

const schema = z.strictObject({ sensor: z.string().regex(/^[\w-]{1,64}$/), celsius: z.number() })

/** Without this, one line that the schema refuses would end every run. A rerun reports the line again. */
function onInvalid(error: Error, line: Buffer): void {
  console.error(error.message)
  appendFileSync('invalid-lines', Buffer.concat([line, Buffer.from('\n')]))
}

export async function deliverFile(path: string, databaseUrl: string): Promise<void> {
  await using wal = await openWal('file-buffer', {
    encoding: json({ schema }),
    retention: { maxBytes: 2 ** 30, holdForConsumers: ['file'] },
  })

  async function storeAndWait(): Promise<void> {
    // The log skips the lines that it has stored under this id, so each new file needs a path of its own.
    const producer = { id: resolve(path) }
    // The file is complete, so its last line counts even without a newline.
    await pipeline(createReadStream(path), wal.writable({ input: 'lines', unterminated: 'keep', producer, onInvalid }))
    await wal.waitForProcessed('file', wal.committedIndex)
    await wal.close() // Ends the delivery.
  }

  // Both run at once, because only the delivery frees a full log.
  const delivering = projectToPostgres(wal, 'file', {
    client: () => new pg.Client(databaseUrl),
    tables: ['readings'],
    apply: (entries, db) =>
      db.query('INSERT INTO readings (sensor, celsius) SELECT * FROM unnest($1::text[], $2::float8[])', [
        entries.map(({ data }) => data.sensor),
        entries.map(({ data }) => data.celsius),
      ]),
  })
  await Promise.all([storeAndWait(), delivering])
}
