import { useEffect, useState } from 'preact/hooks'
import { get, messageOf } from '../api.js'
import { countText, timeText } from '../text.js'
import type { ShownEntry, ViewProps } from '../types.js'
import { EntryDetails } from './entry-details.jsx'
import { useSearch } from './search.js'
import { VirtualList } from './virtual-list.jsx'
import { useWindows } from './windows.js'

/** How far back a search begins that looks for what is new. */
const LIVE_BEFORE = 1000

export function Entries({ state, at }: ViewProps & { at: string }) {
  const first = state.firstIndex ?? 1
  const committed = state.committedIndex ?? 0
  const [live, setLive] = useState(at === '')
  const [filter, setFilter] = useState('')
  const [searchFrom, setSearchFrom] = useState(first)
  const [index, setIndex] = useState(() => Number(at) || committed)
  const [message, setMessage] = useState<string>()
  useEffect(() => {
    if (at !== '') choose(Number(at))
  }, [at])
  const choose = (to: number) => {
    setLive(false)
    setIndex(Math.min(Math.max(to, first), committed))
  }
  const jump = (to: string) => {
    setMessage(undefined)
    jumpTo(to).then(choose, error => setMessage(messageOf(error)))
  }
  const search = (text: string) => {
    setSearchFrom(live ? Math.max(first, committed - LIVE_BEFORE + 1) : first)
    setFilter(text)
  }
  return (
    <>
      <Controls live={live} onLive={setLive} onJump={jump} onFilter={search} />
      {message && <p class="bad">{message}</p>}
      <div class="split">
        {filter === '' ? (
          <AllEntries
            first={first}
            committed={committed}
            index={live ? committed : index}
            live={live}
            onChoose={choose}
          />
        ) : (
          <FoundEntries
            filter={filter}
            from={searchFrom}
            committed={committed}
            live={live}
            index={index}
            onChoose={choose}
          />
        )}
        <EntryDetails index={live && filter === '' ? committed : index} exists={committed >= first} />
      </div>
    </>
  )
}

async function jumpTo(given: string): Promise<number> {
  if (/^\d{1,10}$/.test(given.trim())) return Number(given)
  if (Number.isNaN(/^\d+$/.test(given.trim()) ? 0 : Date.parse(given)))
    throw new Error(`'${given}' has to be an index, or a time such as 2026-03-01T12:00Z`)
  return (await get<{ index: number }>('at', { time: given })).index
}

interface ControlsProps {
  live: boolean
  onLive: (live: boolean) => void
  onJump: (to: string) => void
  onFilter: (text: string) => void
}

function Controls({ live, onLive, onJump, onFilter }: ControlsProps) {
  const [to, setTo] = useState('')
  const [filter, setFilter] = useState('')
  return (
    <div class="controls">
      <label>
        <input type="checkbox" checked={live} onChange={event => onLive(event.currentTarget.checked)} /> live
      </label>
      <form
        onSubmit={event => {
          event.preventDefault()
          onFilter(filter.trim())
        }}
      >
        <input
          id="filter"
          type="search"
          aria-label="Filter"
          placeholder='filter: data.total > 100 && text.contains("word")'
          value={filter}
          onInput={event => setFilter(event.currentTarget.value)}
        />
        <button type="submit">Filter</button>
        <button
          type="button"
          onClick={() => {
            setFilter('')
            onFilter('')
          }}
        >
          Clear
        </button>
      </form>
      <form
        onSubmit={event => {
          event.preventDefault()
          onJump(to)
        }}
      >
        <input
          id="jump"
          aria-label="Jump to an index or a time"
          placeholder="index or 2026-03-01T12:00Z"
          value={to}
          onInput={event => setTo(event.currentTarget.value)}
        />
        <button type="submit">Jump</button>
      </form>
    </div>
  )
}

interface ListProps {
  committed: number
  index: number
  live: boolean
  onChoose: (index: number) => void
}

function AllEntries({ first, committed, index, live, onChoose }: ListProps & { first: number }) {
  const [shown, setShown] = useState<[number, number]>([0, 0])
  const windows = useWindows(first + shown[0], first + shown[1], committed)
  return (
    <section aria-label="Entries">
      <p class="dim" data-testid="range">
        {committed < first
          ? 'no entries'
          : `${countText(committed - first + 1)} entries, ${countText(first)} to ${countText(committed)}`}
        {windows.error && <span class="bad"> {windows.error}</span>}
      </p>
      <VirtualList
        label="Entries"
        count={Math.max(0, committed - first + 1)}
        chosen={index - first}
        follow={live}
        onChoose={row => onChoose(first + row)}
        onShown={(from, to) => setShown([from, to])}
      >
        {row => <Row index={first + row} entry={windows.at(first + row)} />}
      </VirtualList>
    </section>
  )
}

function FoundEntries({
  filter,
  from,
  committed,
  index,
  live,
  onChoose,
}: ListProps & { filter: string; from: number }) {
  const { found, next, running, error } = useSearch(filter, from, committed)
  const chosen = found.findIndex(entry => entry.index === index)
  return (
    <section aria-label="Entries">
      <p class="dim" data-testid="range">
        {countText(found.length)} found; looked at {countText(from)} to {countText(next - 1)}
        {running && ' …'}
        {error && <span class="bad"> {error}</span>}
      </p>
      <VirtualList
        label="Entries found"
        count={found.length}
        chosen={chosen}
        follow={live}
        onChoose={row => onChoose(found[row]!.index)}
        onShown={() => undefined}
      >
        {row => <Row index={found[row]!.index} entry={found[row]} />}
      </VirtualList>
    </section>
  )
}

function Row({ index, entry }: { index: number; entry: ShownEntry | undefined }) {
  return (
    <>
      <span class="index">{countText(index)}</span>
      <span class="time">{entry ? timeText(entry.timestamp) : ''}</span>
      <span class="data">{entry?.text ?? '…'}</span>
    </>
  )
}
