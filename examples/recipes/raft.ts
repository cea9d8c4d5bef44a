// The receiving side of AppendEntries (Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm",
// figure 2). Messages can be duplicated or reordered, so it truncates only at the first entry whose term conflicts.
// Keep the default `sync: 'always'`, because a Raft node must not forget an entry that it has acknowledged.
import { mkdtempSync } from 'node:fs'
import { json, openWal, text } from 'walrus-wal'

interface Message {
  /** The leader's term. */
  term: number
  /** The entry just before `entries` in the leader's log. */
  previous: { index: number; term: number }
  entries: { data: string; term: number }[]
}

interface HardState {
  term: number
  votedFor: string | null
}

export async function openFollower(directory: string, startIndex = 1) {
  const wal = await openWal(directory, { encoding: text(), startIndex })
  // The term and the vote are in a second log, because they must survive a truncation of the first.
  const votes = await openWal(`${directory}-votes`, { encoding: json<HardState>() })

  function hard(): HardState {
    if (votes.committedIndex === 0) return { term: 0, votedFor: null }
    return votes.getSync(votes.committedIndex).data
  }

  /** Raft requires the term and the vote to be durable before any response. */
  async function saveHardState(state: HardState): Promise<void> {
    const index = await votes.append(state)

    // Only the last entry matters, so delete the others now and then.
    if (index % 1_000 === 0) await votes.truncateBefore(index)
  }

  function hasEntry(index: number, term: number): boolean {
    // An entry that the snapshot covers is committed, so it matches the leader's.
    if (index < wal.firstIndex) return true
    if (index > wal.lastIndex) return false
    return wal.getSync(index).term === term
  }

  async function appendEntries({ term, previous, entries }: Message): Promise<boolean> {
    const isStaleLeader = term < hard().term
    if (isStaleLeader) return false
    if (term > hard().term) await saveHardState({ term, votedFor: null })

    // The leader must try again from an earlier index.
    if (!hasEntry(previous.index, previous.term)) return false

    // Skip the entries that the log already has.
    let lastMatching = previous.index
    for (const entry of entries) {
      if (!hasEntry(lastMatching + 1, entry.term)) break
      lastMatching++
    }

    // A duplicate message has nothing new, and must not truncate later entries.
    const newEntries = entries.slice(lastMatching - previous.index)
    if (newEntries.length === 0) return true

    // Any entries after the match are uncommitted ones from another leader.
    if (lastMatching < wal.lastIndex) await wal.truncateAfter(lastMatching)
    await wal.appendEntries(newEntries, { expectedLastIndex: lastMatching })
    return true
  }

  // Handle one message at a time, so that no write occurs between the comparison and the truncation.
  let queue: Promise<unknown> = Promise.resolve()
  function receive(message: Message): Promise<boolean> {
    const result = queue.then(() => appendEntries(message))
    queue = result.catch(() => undefined) // The caller receives the error.
    return result
  }

  async function close(): Promise<void> {
    await Promise.all([wal.close(), votes.close()])
  }

  return { wal, receive, close, hard }
}

// Usage
// Each start plays a new node, whose entries up to 100 are in a snapshot. A real node must always reopen its directory.
const follower = await openFollower(`${mkdtempSync('raft-')}/log`, 101)

const one = { term: 1, previous: { index: 100, term: 1 }, entries: [{ data: 'x = 1', term: 1 }] }
const two = { term: 1, previous: { index: 101, term: 1 }, entries: [{ data: 'y = 2', term: 1 }] }
console.log(await follower.receive(one), await follower.receive(two)) // true true

// A delayed duplicate changes nothing.
console.log(await follower.receive(one), follower.wal.lastIndex) // true 102

// A new leader replaces entry 102, and the old leader is refused.
const replacement = { term: 2, previous: two.previous, entries: [{ data: 'y = 3', term: 2 }] }
console.log(await follower.receive(replacement)) // true
console.log(await follower.receive(two), follower.wal.getSync(102).data) // false y = 3

// InstallSnapshot has delivered the state up to entry 500.
await follower.wal.reset(501)
await follower.close()
