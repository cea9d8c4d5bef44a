import { useState } from 'preact/hooks'
import { bytesText, countText, timeText } from '../text.js'
import type { ShownSegment, ViewProps } from '../types.js'
import { Facts } from './facts.jsx'

/** More than that are drawn together, so that a log of many thousands stays quick. */
const MOST_CELLS = 600

interface Cell {
  segments: ShownSegment[]
  bytes: number
  damaged: boolean
}

function cellsOf(segments: ShownSegment[]): Cell[] {
  const size = Math.ceil(segments.length / MOST_CELLS)
  const cells: Cell[] = []
  for (let i = 0; i < segments.length; i += size) {
    const group = segments.slice(i, i + size)
    const bytes = group.reduce((sum, segment) => sum + segment.bytes, 0)
    cells.push({ segments: group, bytes, damaged: group.some(({ findings }) => findings.length > 0) })
  }
  return cells
}

export function Segments({ state }: ViewProps) {
  const segments = state.segments ?? []
  const [chosen, setChosen] = useState<number>()
  const cells = cellsOf(segments)
  const most = Math.max(1, ...cells.map(({ bytes }) => bytes))
  const shown = segments.find(({ id }) => id === chosen) ?? segments.at(-1)
  const moved = (event: KeyboardEvent) => {
    const step = { ArrowRight: 1, ArrowLeft: -1 }[event.key]
    const sibling = step === 1 ? 'nextElementSibling' : 'previousElementSibling'
    if (step !== undefined) ((event.target as HTMLElement)[sibling] as HTMLElement | null)?.focus()
  }
  return (
    <>
      <p>
        {countText(segments.length)} segments, {bytesText(state.stats?.usedBytes)}. Height is size, colour is the epoch;
        a red frame is damage that the last <a href="#verify">verification</a> has found.
      </p>
      <fieldset class="map" aria-label="Segments, oldest first" onKeyDown={moved}>
        {cells.map(cell => (
          <CellButton
            key={cell.segments[0]!.id}
            cell={cell}
            most={most}
            isChosen={cell.segments.some(({ id }) => id === shown?.id)}
            onChoose={setChosen}
          />
        ))}
      </fieldset>
      {shown && <Details segment={shown} />}
    </>
  )
}

function CellButton({
  cell,
  most,
  isChosen,
  onChoose,
}: {
  cell: Cell
  most: number
  isChosen: boolean
  onChoose: (id: number) => void
}) {
  const [first] = cell.segments
  const last = cell.segments.at(-1)!
  const name = cell.segments.length === 1 ? `Segment ${first!.id}` : `Segments ${first!.id} to ${last.id}`
  const told = `${name}: entries ${countText(first!.firstIndex)} to ${countText(last.lastIndex)}, ${bytesText(cell.bytes)}${cell.damaged ? ', damaged' : ''}`
  const epoch = first!.epoch ?? 0
  return (
    <button
      type="button"
      class={`cell e${epoch % 6} ${cell.damaged ? 'damaged' : ''} ${last.sealed ? '' : 'active'}`}
      style={{ height: `${12 + Math.round((cell.bytes / most) * 68)}px` }}
      aria-pressed={isChosen}
      aria-label={told}
      title={told}
      onClick={() => onChoose(first!.id)}
    />
  )
}

function Details({ segment }: { segment: ShownSegment }) {
  const rows: [string, string][] = [
    ['segment', `${segment.id}, ${segment.sealed ? 'sealed' : 'active'}`],
    ['file', segment.path],
    [
      'entries',
      segment.entries === 0
        ? 'none'
        : `${countText(segment.entries)}, ${countText(segment.firstIndex)} to ${countText(segment.lastIndex)}`,
    ],
    ['size', bytesText(segment.bytes)],
    ['epoch', segment.epoch === undefined ? 'not known' : `begins in ${segment.epoch}`],
    ['first entry at', timeText(segment.firstTimestamp)],
    ['last entry at', timeText(segment.lastTimestamp)],
    ['damage', segment.findings.length === 0 ? 'none found' : segment.findings.join(', ')],
  ]
  return (
    <section aria-label="Segment">
      <Facts rows={rows} testId="segment" />
      <a class="button" href={`#entries/${segment.firstIndex}`}>
        Show its entries
      </a>
    </section>
  )
}
