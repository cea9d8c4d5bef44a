// Edits a Yjs document that is stored in a log. Each start adds a line. The store is in yjs-store.ts.
import * as Y from 'yjs'
import { openDocuments } from './yjs-store.js'

const documents = await openDocuments('data/documents')
const diary = await documents.load('diary')

// A server would receive this update from a client.
const before = Y.encodeStateVector(diary)
const text = diary.getText()
text.insert(text.length, `Opened at ${new Date().toISOString()}\n`)
const update = Y.encodeStateAsUpdate(diary, before)

await documents.store('diary', update)
console.log(text.toString())

await documents.reclaim() // Frees the disk space of old edits. A server would call this hourly.
await documents.close()
