// Usage: node owner.mjs DIRECTORY. Shares the input, and runs the store while it is the owner. SIGTERM hands over.
import { json, openWal } from 'walrus-wal'
import { shareWal } from 'walrus-wal/shared'
import { openStateStore } from 'walrus-wal/state-store'

const [root] = process.argv.slice(2)

/** Each result names the random id of the one before it. The padding causes rewrites. */
function chain({ index }, tx) {
  const link = { index, previous: tx.get('id') ?? null, id: Math.random(), pid: process.pid }
  tx.set('id', link.id)
  tx.set(`padding/${index % 10}`, String(index).padEnd(20_000))
  tx.emit(link)
}

async function onOwner(owned, signal) {
  // A killed owner does not release its three locks at the same instant.
  const options = { encoding: json(), lockTimeoutMs: 60_000, segmentMaxBytes: 2 ** 20 }
  const [changelog, output] = [await openWal(`${root}/state`, options), await openWal(`${root}/out`, options)]
  const store = await openStateStore(changelog, { output })
  try {
    await store.process(owned, 'chain', chain, { signal, chunkMaxBytes: 100 })
  } finally {
    for (const each of [store, changelog, output]) await each.close()
  }
}

const opening = shareWal(`${root}/in`, { encoding: json(), onOwner })
process.once('SIGTERM', async () => {
  await (await opening).close()
  process.disconnect()
})
// The listener also keeps a standby alive.
process.once('disconnect', () => process.exit())
