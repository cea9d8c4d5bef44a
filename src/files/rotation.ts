/* Relates a rotated file to its successor, which decides the order of reading and ends the file's last record. */
import { type Content, contentOf } from './content.js'
import { continues, prefixOf } from './fingerprint.js'
import { type Inventory, isUnstored, type TrackedFile } from './inventory.js'
import { hasLaterDate, isGzipPair, namesWithoutDate, type Place, placeOf, withoutRotationSuffix } from './names.js'
import { FileChanged, OpenFile, unlessChanged } from './open-file.js'

/** The listed file that has this one's path without the number or date. */
export function activeOf(file: TrackedFile, inventory: Inventory): TrackedFile | undefined {
  return [withoutRotationSuffix(file.path), ...namesWithoutDate(file.path)]
    .map(path => inventory.fileAt(path))
    .find(other => other !== undefined && other !== file && !isGzipPair(other.path, file.path))
}

/** The file that has taken this one's place, by the names or by where its bytes were before. */
function replacementOf(file: TrackedFile, inventory: Inventory): TrackedFile | undefined {
  const other = activeOf(file, inventory) ?? inventory.fileAt(file.firstPath)
  return other === file ? undefined : other
}

/** For a file whose position was stored under another name. If it was rotated while no call ran, nothing else shows that. */
export function noteFormerPlace(file: TrackedFile, former: Place, inventory: Inventory): void {
  const isThere = ({ stem, isRotated }: Place) => stem === former.stem && !isRotated
  const successor = inventory.files.find(other => isUnstored(other) && isThere(placeOf(other.name)))
  if (successor !== undefined) file.firstPath = successor.path
}

/** The due files, oldest first. But a new file follows its rotated ones, because copying can give those a later time. */
export function inReadingOrder(inventory: Inventory): TrackedFile[] {
  const due = inventory.due()
  const replacements = due.map(file => replacementOf(file, inventory))
  const replacing = new Set(replacements)
  const predecessorsOf = (file: TrackedFile) =>
    isUnstored(file) && replacing.has(file) ? due.filter((_, i) => replacements[i] === file) : []
  return [...new Set(due.flatMap(file => [...predecessorsOf(file), file]))]
}

/** The files that the writer may have gone on to. They can have been rotated too, and a gzip file among them can be empty. */
export function successorsOf(file: TrackedFile, inventory: Inventory): TrackedFile[] {
  const replacement = replacementOf(file, inventory)
  // The time of a gzip file can be that of its compression.
  const isGzip = file.name.endsWith('.gz')
  const isWrittenSince = ({ stats }: TrackedFile) => stats.size > 0n && (isGzip || stats.mtimeNs >= file.stats.mtimeNs)
  if (replacement !== undefined && isWrittenSince(replacement)) return [replacement]

  const isRotatedLater = (other: TrackedFile) =>
    replacement?.stats.size === 0n &&
    other.stats.mtimeNs > file.stats.mtimeNs &&
    activeOf(other, inventory) === replacement
  const isDated = /\d{4}/.test(file.name)
  return inventory.files.filter(
    other => isWrittenSince(other) && (isRotatedLater(other) || (isDated && hasLaterDate(other.name, file.name))),
  )
}

/** A rotation or a departure ends a file's last record only once. If the file grows after that, it still has a writer. */
export function endsEarly(file: TrackedFile, content: Content): boolean {
  file.endedAt ??= content.size
  return file.endedAt === content.size
}

/**
 * Whether `content` is all that the writer wrote before it went on to a successor. Until copytruncate has truncated the
 * original, that only looks like a successor, and the copy can end anywhere.
 */
export async function endsBefore(successors: TrackedFile[], open: OpenFile, content: Content, signal: AbortSignal) {
  for (const { path, stats, overheadBytes } of successors) {
    const prefix = await prefixOf(content)
    const hasOtherBytes = await OpenFile.use(path, signal, async file => {
      if (file.stats.size < stats.size) throw new FileChanged()
      const other = await contentOf(file, overheadBytes)
      return other.size > 0 && !(await continues(other, prefix))
    }).catch(unlessChanged)
    // This comes last, because the copy may have been completed since it was opened.
    if (hasOtherBytes) return !(await open.hasGrown())
  }
  return false
}
