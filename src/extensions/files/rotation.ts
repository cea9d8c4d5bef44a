/* Relates a rotated file to its successor, which decides the order of reading. */
import { type Inventory, isUnstored, type TrackedFile } from './inventory.js'
import { isGzipPair, namesWithoutDate, withoutRotationSuffix } from './names.js'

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

/** The due files, oldest first. But a new file follows its rotated ones, because copying can give those a later time. */
export function inReadingOrder(inventory: Inventory): TrackedFile[] {
  const due = inventory.due()
  const replacements = due.map(file => replacementOf(file, inventory))
  const replacing = new Set(replacements)
  const predecessorsOf = (file: TrackedFile) =>
    isUnstored(file) && replacing.has(file) ? due.filter((_, i) => replacements[i] === file) : []
  return [...new Set(due.flatMap(file => [...predecessorsOf(file), file]))]
}
