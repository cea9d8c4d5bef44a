import { useState } from 'preact/hooks'
import { Facts } from '../components.jsx'
import { formatBytes, formatCount, formatTime, plural } from '../format.js'
import { entriesUrl } from '../route.js'
import type { SegmentReport, State, ViewProps } from '../types.js'
import { firstDamaged, Verdict } from './verify.jsx'

/** Beyond this, each bar represents several segments. */
const MAX_BARS = 600

export function Segments({ state }: Pick<ViewProps, 'state'>) {
  const { segments = [], verification, firstIndex = 1, isUnreadable } = state
  const [selectedId, setSelectedId] = useState<number>()
  const selected = segments.find(({ id }) => id === selectedId) ?? firstDamaged(state) ?? segments.at(-1)
  if (selected === undefined) return <p class="card empty">This log has no segment files.</p>
  const groupSize = Math.ceil(segments.length / MAX_BARS)
  const bars = Array.from({ length: Math.ceil(segments.length / groupSize) }, (_, i) => {
    const group = segments.slice(i * groupSize, (i + 1) * groupSize)
    // Selecting a bar opens its first segment with findings, if any.
    const segment = group.find(({ findings }) => findings.length > 0) ?? group[0]!
    return { group, segment, bytes: group.reduce((sum, { bytes }) => sum + bytes, 0) }
  })
  const maxBytes = Math.max(1, ...bars.map(({ bytes }) => bytes))
  const isCompressed = segments.some(({ compressedBytes }) => compressedBytes !== undefined)
  const storedBytes = segments.reduce((sum, { bytes, compressedBytes = bytes }) => sum + compressedBytes, 0)
  const range = `${formatCount(selected.firstIndex)} to ${formatCount(selected.lastIndex)}`
  return (
    <>
      <section class="card">
        <h2>
          {plural(segments.length, 'segment')}, {formatBytes(state.stats?.usedBytes ?? storedBytes)}
          {isCompressed && `, compressed to ${formatBytes(storedBytes)}`}
        </h2>
        <p class="dim">
          Height shows size and color shows the epoch. Segments with <a href="#verify">verification</a> findings are
          red.
        </p>
        <fieldset class="bars" aria-label="Segments, oldest first" onKeyDown={moveFocus}>
          {bars.map(({ group, segment, bytes }) => (
            <button
              key={segment.id}
              type="button"
              class={segment.sealed ? 'bar' : 'bar active'}
              style={{
                height: `${12 + Math.round((bytes / maxBytes) * 68)}px`,
                background:
                  segment.findings.length > 0 ? 'var(--bad)' : `var(--series-${((segment.epoch ?? 1) + 5) % 6})`,
              }}
              aria-pressed={group.includes(selected)}
              title={`Segment ${group[0]!.id}${group.length > 1 ? ` to ${group.at(-1)!.id}` : ''}: ${[formatBytes(bytes), ...segment.findings].join(', ')}`}
              onClick={() => setSelectedId(segment.id)}
            />
          ))}
        </fieldset>
      </section>
      <section class="card" data-testid="segment">
        <h2>
          Segment {selected.id} <span class="badge">{selected.sealed ? 'sealed' : 'active'}</span>
        </h2>
        <Facts
          rows={[
            ['File', selected.path],
            ['Entries', selected.entries === 0 ? 'none' : `${formatCount(selected.entries)} (${range})`],
            ['Size', describeSize(selected)],
            ['First epoch', formatCount(selected.epoch)],
            ['First entry', selected.entries === 0 ? 'none' : formatTime(selected.firstTimestamp)],
            ['Last entry', selected.entries === 0 ? 'none' : formatTime(selected.lastTimestamp)],
            ['Integrity', describeIntegrity(selected, state)],
          ]}
        />
        {selected.findings.length > 0 && <Verdict verification={verification} />}
        {selected.entries > 0 && !isUnreadable && (
          <a class="button" href={entriesUrl({ index: Math.max(firstIndex, selected.firstIndex) })}>
            Browse entries
          </a>
        )}
      </section>
    </>
  )
}

function moveFocus({ key, target }: KeyboardEvent): void {
  const { nextElementSibling, previousElementSibling } = target as HTMLElement
  const sibling = { ArrowRight: nextElementSibling, ArrowLeft: previousElementSibling }[key]
  if (sibling instanceof HTMLElement) sibling.focus()
}

function describeSize({ bytes, compressedBytes }: SegmentReport): string {
  return formatBytes(bytes) + (compressedBytes === undefined ? '' : `, compressed to ${formatBytes(compressedBytes)}`)
}

function describeIntegrity(segment: SegmentReport, { verification, isUnreadable }: State): string {
  if (segment.findings.length > 0) return segment.findings.join(', ')
  if (verification.kind === 'done' && isUnreadable) return 'no findings'
  if (verification.kind !== 'done' || segment.firstIndex > verification.lastIndex) return 'not verified'
  const extent = segment.lastIndex > verification.lastIndex ? ` up to entry ${formatCount(verification.lastIndex)}` : ''
  return `verified${extent} at ${formatTime(verification.at)}`
}
