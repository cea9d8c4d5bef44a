// Kills a store of Yjs documents (yjs-store.ts) while it takes edits and reclaims disk space. No acknowledged edit is lost,
// and the directory does not grow with the number of edits.
import assert from 'node:assert/strict'
import { readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import * as Y from 'yjs'
import { isChild, report, runUntilKilled, tempDirectory } from '../support/demo.js'
import { openDocuments } from './yjs-store.js'

const NAMES = Array.from({ length: 10 }, (_, n) => `note-${n}`)
const KEYSTROKES_PER_ROUND = 50
const KEPT_CHARACTERS = 100

/** What a document reads after that many keystrokes. */
function textAfter(keystrokes: number): string {
  return Array.from({ length: keystrokes }, (_, n) => String.fromCharCode(97 + (n % 26)))
    .slice(-KEPT_CHARACTERS)
    .join('')
}

/** Deleted characters keep their place in a document's clock, so the clock counts the keystrokes. */
const keystrokesIn = (document: Y.Doc) =>
  [...Y.decodeStateVector(Y.encodeStateVector(document)).values()].reduce((sum, clock) => sum + clock, 0)

function type(document: Y.Doc): void {
  const text = document.getText()
  const character = String.fromCharCode(97 + (keystrokesIn(document) % 26))
  document.transact(() => {
    text.insert(text.length, character)
    if (text.length > KEPT_CHARACTERS) text.delete(0, 1)
  })
}

/** Types into every document, reclaims space at the same time, and reports the keystrokes that are acknowledged. */
async function edit(directory: string): Promise<never> {
  const store = await openDocuments(directory)
  const documents = await Promise.all(NAMES.map(store.load))
  const stored: Promise<void>[] = []
  for (const [n, document] of documents.entries())
    document.on('update', update => stored.push(store.store(NAMES[n]!, update)))

  let isReclaiming = false
  for (;;) {
    for (let i = 0; i < KEYSTROKES_PER_ROUND; i++) documents.forEach(type)
    await Promise.all(stored.splice(0))
    report(documents.map(keystrokesIn))

    if (isReclaiming) continue
    isReclaiming = true
    void store.reclaim().then(() => {
      isReclaiming = false
    })
  }
}

if (isChild) {
  await edit(process.argv[2]!)
} else {
  const directory = tempDirectory()
  const segmentBytes = () =>
    readdirSync(directory).reduce(
      (sum, name) => sum + (name.endsWith('.wal') ? statSync(join(directory, name)).size : 0),
      0,
    )

  // Nobody edits this document again, so truncation alone would free nothing.
  const idle = new Y.Doc()
  idle.getText().insert(0, 'Written once')
  const first = await openDocuments(directory)
  await first.store('idle', Y.encodeStateAsUpdate(idle))
  await first.close()

  for (const rounds of [7, 9, 10, 12]) {
    const acknowledged = (await runUntilKilled<number[]>(import.meta.url, [directory], rounds)).at(-1)!
    const store = await openDocuments(directory)
    let total = 0
    for (const [n, name] of NAMES.entries()) {
      const document = await store.load(name)
      const keystrokes = keystrokesIn(document)
      assert.ok(keystrokes >= acknowledged[n]!)
      assert.equal(document.getText().toString(), textAfter(keystrokes))
      total += keystrokes
    }
    assert.equal((await store.load('idle')).getText().toString(), 'Written once')

    await store.reclaim()
    await store.close()
    assert.ok(segmentBytes() < 400_000)
    console.log(`Killed after ${total} keystrokes. All are stored, in ${Math.ceil(segmentBytes() / 1024)} KiB.`)
  }
}
