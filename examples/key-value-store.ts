// A key-value store that keeps its state in memory, and whose disk use stays proportional to that state.
import { open, rename, rm } from 'node:fs/promises'
import { dirname, resolve } from 'node:path'
import { json, openWal, snapshotStore } from 'walrus-wal'

/** A change without a value deletes its key. */
type Change = { key: string; value?: string }

export async function openStore(directory: string) {
  // Truncation frees only whole segments, so keep them small.
  const wal = await openWal(`${directory}/log`, { encoding: json<Change>(), segmentMaxBytes: 1 << 20 })
  const snapshots = snapshotStore<Map<string, string>>(`${directory}/snapshots`, { logger: console })
  const fail = (error: unknown) => wal.close().then(() => Promise.reject(error))
  const snapshot = await snapshots.load(wal).catch(fail)
  const state = snapshot?.state ?? new Map<string, string>()
  let [applied, snapshotBytes, changedBytes] = [snapshot?.index ?? 0, snapshot?.bytes ?? 0, 0]
  let queue: Promise<unknown> = Promise.resolve()

  function apply({ key, value }: Change, index: number) {
    // Counts the old value too, so that deletions also lead to a checkpoint.
    changedBytes += 64 + key.length + (value?.length ?? 0) + (state.get(key)?.length ?? 0)
    if (value === undefined) state.delete(key)
    else state.set(key, value)
    applied = index
  }
  async function checkpoint() {
    changedBytes = 0
    snapshotBytes = (await snapshots.save(wal, applied, state)).bytes
    await wal.truncateBefore((await snapshots.prune(wal)).retainFrom)
  }
  async function write(change: Change) {
    apply(change, await wal.append(change))
    if (changedBytes < Math.max(snapshotBytes / 2, 1 << 20)) return
    changedBytes = -Infinity // Queues no other checkpoint until this one starts.
    queue = queue.then(checkpoint).catch(error => console.error('checkpoint failed:', error))
  }
  async function copyTo(target: string) {
    // An unfinished copy could open as an empty store, so it gets its name last.
    const draft = `${target}.tmp`
    await rm(draft, { recursive: true, force: true })
    await snapshotStore(`${draft}/snapshots`).save(wal, applied, state)
    await wal.backup(`${draft}/log`)
    await rename(draft, target)
    const parent = await open(dirname(target))
    await parent.sync().finally(() => parent.close())
  }
  async function recover() {
    for await (const { data, index } of wal.replay(applied + 1)) apply(data, index)
    // The empty state is the fallback if the first checkpoint's snapshot is damaged.
    if (!snapshot && applied === 0) await snapshots.save(wal, 0, state)
  }
  await recover().catch(fail)

  return {
    get: (key: string) => state.get(key),
    set: (key: string, value: string) => write({ key, value }),
    delete: (key: string) => write({ key }),
    /** Runs between checkpoints, so that the copy of the log continues where its snapshot ends. */
    backup(target: string) {
      const copied = queue.then(() => copyTo(resolve(target)))
      queue = Promise.allSettled([copied])
      return copied
    },
    close: () => queue.then(() => wal.close()),
  }
}
