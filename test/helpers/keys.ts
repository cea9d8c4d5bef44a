import type { Wal, WalFollower } from '../../src/common/types/log.js'
import type { ReplayOptions } from '../../src/common/types/reading.js'

/** Appends one entry per letter, with that letter as its key. */
export async function appendKeys(wal: Wal<string>, letters: string): Promise<void> {
  await wal.appendEntries([...letters].map(key => ({ data: key, key })))
}

export async function versionsOf(wal: WalFollower<string>, options: ReplayOptions<string> = {}): Promise<number[]> {
  return (await wal.replay({ key: 'a', ...options }).toArray()).map(entry => entry.version!)
}
