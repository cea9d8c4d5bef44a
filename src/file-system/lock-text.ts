import { sleep } from '../util/timers.js'
import { readFully } from './transfer.js'
import type { File, FileSystem } from './types.js'

/** Who holds a log. Of all this only `nonce` decides something: whose text it is. */
export interface LockOwner {
  pid: number
  host: string
  /** Milliseconds since the Unix epoch. */
  startedAt: number
  /** Tells this start of the machine from others; where it can be had. */
  boot?: string
  /** Tells the process from later ones of the same id; where it can be had. */
  process?: string
  /** The PID namespace that both are of, where it can be had: containers may share the host's name and not see each other's processes. */
  namespace?: string
  /** The device that the log's directory lies on, as its holder sees it. */
  device?: string
  /** The inode of that directory. */
  directory?: string
  /** That of the lock's file, where it can be had: a copy of the file has another one. */
  inode?: string
  /** Random: two holders never write the same text. */
  nonce?: string
}

/** What is read of a lock's file, at most: far more than a holder writes. */
export const MAX_LOCK_TEXT_BYTES = 1024
const ATTEMPTS = 5
const PAUSE_MS = 10

/** The text that `FileSystem.lock` writes into the lock's file. */
export function lockOwnerText(owner: LockOwner): string {
  return `${JSON.stringify(owner)}\n`
}

/**
 * The text a holder left in the lock's file; undefined where it cannot be read (Windows keeps others from reading a locked file). A
 * holder writes it just after it got the lock, so an unfinished text is looked at again for some tens of milliseconds.
 */
export async function readLockOwner(fs: FileSystem, path: string): Promise<LockOwner | undefined> {
  for (let attempt = 1; attempt <= ATTEMPTS; attempt++) {
    const owner = parseLockOwner(await readLockText(fs, path))
    if (owner) return owner
    await sleep(PAUSE_MS)
  }
  return undefined
}

/** What stands in the lock's file; nothing where it cannot be read. */
export async function readLockText(fs: FileSystem, path: string): Promise<string> {
  let file: File | undefined
  try {
    file = await fs.open(path, 'read')
    const bytes = Buffer.alloc(MAX_LOCK_TEXT_BYTES)
    return bytes.toString('utf8', 0, await readFully(file, bytes, bytes.length, 0))
  } catch {
    // Without the name the error it is wanted for is less helpful, and no less true.
    return ''
  } finally {
    await file?.close()
  }
}

/** Undefined for a text that no holder wrote, or not to its end. */
export function parseLockOwner(text: string): LockOwner | undefined {
  let value: unknown
  try {
    value = JSON.parse(text)
  } catch {
    return undefined
  }
  if (typeof value !== 'object' || value === null) return undefined
  const owner = value as LockOwner
  const { pid, host, startedAt } = owner
  if (typeof pid !== 'number' || typeof host !== 'string' || typeof startedAt !== 'number') return undefined
  return owner
}
