// Forwards entries to a _bulk endpoint, such as that of OpenSearch, which answers 200 even if every item has failed.
//
// - Each document gets its entry id, so that a repeat gets 409 and is not stored twice.
// - Only the errors that a document itself causes make it a dead letter, because a closed index or a missing pipeline
//   also gives every item a 400.
// - If an ingest pipeline of yours fails on some documents, add its reason to BAD_REASON, or give the pipeline an
//   on_failure handler.
import type { Wal, WalConsumer } from 'walrus-wal'
import { forwardToHttp } from 'walrus-wal/http'

type Item = { status: number; error?: { type: string; reason: string } }
const BAD_DOCUMENT = [
  'mapper_parsing_exception',
  'document_parsing_exception',
  'strict_dynamic_mapping_exception',
  'not_x_content_exception', // An ingest pipeline got a document that is not an object.
]
// These share their type, illegal_argument_exception, with faults of the server's configuration.
const BAD_REASON = /^(mapper \[|can't merge|Limit of |Document contains at least one immense)/

async function checkBulk(response: Response): Promise<void> {
  const { items } = (await response.json()) as { items: { create: Item }[] }
  const failed = items.map(item => item.create).filter(({ status }) => status >= 300 && status !== 409)
  if (failed.length === 0) return

  const bad = failed.find(
    ({ error }) => BAD_DOCUMENT.includes(error?.type ?? '') || BAD_REASON.test(error?.reason ?? ''),
  )
  if (bad !== undefined) throw Object.assign(new Error(bad.error!.reason), { status: 400 })
  throw new Error(`${failed.length} items failed: ${failed[0]!.error?.type}: ${failed[0]!.error?.reason}`)
}

export function forwardToBulk(consumer: WalConsumer<unknown>, url: string, deadLetter: Wal<unknown>): Promise<void> {
  return forwardToHttp(consumer, {
    url, // For example, https://search.example.com/readings/_bulk
    headers: { 'content-type': 'application/x-ndjson' },
    batch(entries, { entryId }) {
      const lines = entries.flatMap(entry => [{ create: { _id: entryId(entry) } }, entry.data])
      return `${lines.map(line => JSON.stringify(line)).join('\n')}\n`
    },
    check: checkBulk,
    chunkMaxEntries: 5000, // The response has an item for each entry, and must fit in 4 MiB.
    deadLetter,
  })
}
