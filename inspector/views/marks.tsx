import { formatCount } from '../format.js'
import { entriesUrl } from '../route.js'
import type { EntryReport, Standing } from '../types.js'

/** Says what an entry does to the other versions of its key, or what they have done to it. */
export interface Mark {
  text: string
  tone: 'good' | 'warn' | 'bad'
  href?: string
  title?: string
}

/** An entry that no correction or deletion concerns has none. */
export function marksOf(entry: EntryReport, standing: Standing | undefined): Mark[] {
  return [deletionMark(entry), standing && standingMark(entry, standing)].filter(mark => mark !== undefined)
}

function deletionMark({ version = 0, firstVersion = 1 }: EntryReport): Mark | undefined {
  if (firstVersion === 1) return undefined
  return { tone: 'warn', text: firstVersion > version ? 'deletes the key' : `starts at version ${firstVersion}` }
}

function standingMark(entry: EntryReport, { error, replacedBy, isDeleted, isLatest }: Standing): Mark | undefined {
  if (error !== undefined) return { tone: 'bad', text: 'may be replaced', title: error }
  if (replacedBy !== undefined)
    return { tone: 'warn', text: `replaced by ${formatCount(replacedBy)}`, href: entriesUrl({ index: replacedBy }) }
  if (isDeleted) return { tone: 'warn', text: 'deleted' }
  if (entry.replacesIndex === undefined) return undefined
  // A plain append to the key replaces nothing, so the correction still counts.
  return { tone: 'good', text: isLatest ? 'current version' : 'correction' }
}

export function Marks({ marks }: { marks: readonly Mark[] }) {
  return (
    <>
      {marks.map(({ text, tone, href, title }) => (
        <a key={text} class={`badge ${tone}`} href={href} title={title}>
          {text}
        </a>
      ))}
    </>
  )
}
