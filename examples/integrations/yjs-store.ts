// Stores Yjs documents, one key for each. The disk space follows the size of the documents, not the number of edits.
import { type Entry, openWal } from 'walrus-wal'
import * as Y from 'yjs'
import { fold, readKey, reclaim, yieldToFold } from './reclaim.js'

/** A document is folded after this many updates, which keeps loading it fast. */
const FOLD_AFTER = 100

function toDocument(updates: Entry<Buffer>[]): Y.Doc {
  const document = new Y.Doc()
  document.transact(() => {
    for (const { data } of updates) Y.applyUpdate(document, data)
  })
  return document
}

/** Unlike Y.mergeUpdates(), this drops the content that was deleted. */
const merge = (updates: Entry<Buffer>[]) => [{ data: Y.encodeStateAsUpdate(toDocument(updates)) }]

export async function openDocuments(directory: string) {
  const wal = await openWal(directory)

  return {
    load: async (name: string) => toDocument(await readKey(wal, name)),

    /** Resolves once the update is durable. Acknowledge it to the client after that. */
    async store(name: string, update: Uint8Array): Promise<void> {
      Y.decodeUpdate(update) // Throws for a malformed update, which would make every later load fail.
      await yieldToFold(wal, name)
      const { version } = await wal.appendBatch([update], { key: name })
      if (version % FOLD_AFTER !== 0) return
      // The update is stored even if this fails, as it does for a document that is too large for one entry.
      await fold(wal, name, merge).catch(error => console.error(`cannot fold document ${name}:`, error))
    },

    async delete(name: string): Promise<void> {
      await yieldToFold(wal, name) // Or it could overtake an earlier store().
      await wal.deleteKey(name, '')
    },

    /** Call this on a schedule, such as hourly. */
    reclaim: () => reclaim(wal, merge),
    close: () => wal.close(),
  }
}
