import { resolve } from 'node:path'
import { replaceOnce } from './replace.js'

interface Edit {
  /** A source file, relative to the project root. */
  file: string
  /** Source text to replace. Must occur exactly once in the file. */
  from: string
  to: string
}

/** A deliberate bug: a mutant that a test must detect, or a negative control that an oracle must detect. */
export interface Break extends Edit {
  name: string
  /** The other edits of a bug that needs several. */
  also?: readonly Edit[]
}

export function brokenFiles(bug: Break): string[] {
  return [...new Set(editsOf(bug).map(({ file }) => file))]
}

/** Returns the source of `file` with the bug in it. Throws if an edit no longer matches, since it would prove nothing. */
export function applyBreak(bug: Break, file: string, source: string): string {
  const edits = editsOf(bug).filter(edit => edit.file === file)
  try {
    return edits.reduce((text, { from, to }) => replaceOnce(text, from, to), source)
  } catch (cause) {
    throw new Error(`Update '${bug.name}': it no longer matches ${file}. ${(cause as Error).message}`, { cause })
  }
}

/** A plugin for Rolldown that applies the bug as it loads the sources. It must run in the project root. */
export function breakPlugin(bug: Break) {
  const files = new Map(brokenFiles(bug).map(file => [resolve(file), file]))
  return {
    name: 'break',
    transform(source: string, id: string): string | undefined {
      const file = files.get(resolve(id))
      return file === undefined ? undefined : applyBreak(bug, file, source)
    },
  }
}

function editsOf(bug: Break): Edit[] {
  return [bug, ...(bug.also ?? [])]
}
