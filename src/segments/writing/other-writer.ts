import { MARK_MAGIC } from '../../codec/metadata/manifest.js'
import { readLockText } from '../../file-system/lock-text.js'
import { TwoSlotFile } from '../../file-system/two-slot-file.js'
import type { FileSystem } from '../../file-system/types.js'
import type { Clock } from '../../util/clock.js'
import { pauseOrAbort } from '../../util/waiting.js'
import { classifyNames, MARK_NAME } from '../model/name.js'

/** A writer at work changes the mark or the segment many times meanwhile; what mounts cache of names is old by then. */
const WATCH_MS = 1300
/** A writer looks for another one's text before its next acknowledgement once this long has passed. */
export const SETTLE_MS = 700
const LOOK_EVERY_MS = 130

/** Watches a log's files for a while: whether any of them changes, which nobody but a writer brings about. */
export async function isAtWork(
  fs: FileSystem,
  clock: Clock,
  directory: string,
  lockPath: string,
  watchMs = WATCH_MS,
): Promise<boolean> {
  const until = clock.monotonic() + watchMs
  const before = await signature(fs, directory, lockPath)
  while (clock.monotonic() < until) {
    await pauseOrAbort(clock, LOOK_EVERY_MS)
    if ((await signature(fs, directory, lockPath)) !== before) return true
  }
  return false
}

async function signature(fs: FileSystem, directory: string, lockPath: string): Promise<string> {
  const found = await fs.list(directory)
  // What others keep there, such as the service's own log of lines, says nothing of a writer.
  const foreign = new Set(classifyNames(found).foreign)
  const names = found.filter(name => !foreign.has(name)).sort()
  const seen = (await fs.identify?.(names.map(name => `${directory}/${name}`))) ?? []
  const parts = names.map((name, i) => `${name} ${seen[i]?.size} ${seen[i]?.modifiedNs}`)
  // The content too, which a mount gives anew with every opening: sizes and times it may have noted for longer.
  const mark = await TwoSlotFile.read(fs, `${directory}/${MARK_NAME}`, MARK_MAGIC)
  const marked = mark.kind === 'ok' ? Buffer.from(mark.payload).toString('hex') : mark.kind
  return [await readLockText(fs, lockPath), marked, ...parts].join('\n')
}
