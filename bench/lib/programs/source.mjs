import { createReadStream } from 'node:fs'

/** Yields the records of an NDJSON file, 64 KiB at a time. Each has a `seq`, from which a real source would resume. */
export async function* batches(path) {
  let rest = ''
  for await (const text of createReadStream(path, 'utf8')) {
    const lines = (rest + text).split('\n')
    rest = lines.pop()
    if (lines.length > 0) yield lines.map(line => JSON.parse(line))
  }
}

/** Stores the file's records in `input`, and waits until the consumer `name` has processed them. */
export async function ingest(path, input, name) {
  for await (const records of batches(path))
    await input.appendBatch(records, { producer: { id: 'source', sequence: records.at(-1).seq } })
  await input.waitForProcessed(name, input.lastIndex)
}
