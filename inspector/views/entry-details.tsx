import { useEffect, useState } from 'preact/hooks'
import { get, messageOf } from '../api.js'
import { countText, timeText } from '../text.js'
import type { ShownEntry } from '../types.js'
import { Facts } from './facts.jsx'

/** One entry, in full; JSON as a tree that can be folded. */
export function EntryDetails({ index, exists }: { index: number; exists: boolean }) {
  const [entry, setEntry] = useState<ShownEntry>()
  const [error, setError] = useState<string>()
  const [raw, setRaw] = useState(false)
  useEffect(() => {
    if (!exists) return
    const stop = new AbortController()
    get<ShownEntry>('entry', { index }, stop.signal).then(
      found => {
        setEntry(found)
        setError(undefined)
      },
      reason => stop.signal.aborted || setError(messageOf(reason)),
    )
    return () => stop.abort()
  }, [index, exists])
  return (
    <section class="details" aria-label="Entry">
      {error && <p class="bad">{error}</p>}
      {entry && (
        <>
          <Head entry={entry} />
          {entry.kind === 'json' && (
            <button type="button" aria-pressed={raw} onClick={() => setRaw(!raw)}>
              {raw ? 'Show as a tree' : 'Show as text'}
            </button>
          )}
          {entry.kind === 'json' && entry.omitted === 0 && !raw ? (
            <Tree value={JSON.parse(entry.text)} />
          ) : (
            <Text entry={entry} />
          )}
        </>
      )}
    </section>
  )
}

function Head({ entry }: { entry: ShownEntry }) {
  const { index, term, timestamp, checksum, transactionId, headers = {} } = entry
  const rows: [string, string][] = [
    ['index', countText(index)],
    ['time', timeText(timestamp)],
    ['term', String(term)],
    ['checksum', checksum.toString(16).padStart(8, '0')],
    ...(transactionId === undefined ? [] : [['transaction', transactionId] as [string, string]]),
    ...Object.entries(headers),
  ]
  return <Facts rows={rows} testId="entry" />
}

function Text({ entry: { kind, text, omitted } }: { entry: ShownEntry }) {
  const shown =
    kind === 'hex' ? (text.match(/.{1,32}/g) ?? []).map(line => line.replace(/../g, '$& ')).join('\n') : text
  return (
    <pre data-testid="text">
      {shown}
      {omitted > 0 && `\n… ${countText(omitted)} more`}
    </pre>
  )
}

const OPEN_DEPTH = 2
const MOST_MEMBERS = 200

function Tree({ value, name, depth = 0 }: { value: unknown; name?: string; depth?: number }) {
  const label = name === undefined ? null : <span class="key">{name}: </span>
  if (typeof value !== 'object' || value === null)
    return (
      <div class="leaf">
        {label}
        <span class={value === null ? 'null' : typeof value}>{JSON.stringify(value)}</span>
      </div>
    )
  const members = Object.entries(value)
  return (
    <details open={depth < OPEN_DEPTH}>
      <summary>
        {label}
        <span class="dim">{Array.isArray(value) ? `[${members.length}]` : `{${members.length}}`}</span>
      </summary>
      {members.slice(0, MOST_MEMBERS).map(([key, member]) => (
        <Tree key={key} name={key} value={member} depth={depth + 1} />
      ))}
      {members.length > MOST_MEMBERS && <div class="dim">… {countText(members.length - MOST_MEMBERS)} more</div>}
    </details>
  )
}
