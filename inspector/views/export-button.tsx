import { useEffect, useRef, useState } from 'preact/hooks'
import { errorMessage, get } from '../api.js'
import type { EntryPage, EntryQuery } from '../types.js'

interface ExportProps {
  query: EntryQuery
  firstIndex: number
  lastIndex: number
  generation: string
  onError: (message: string | undefined) => void
}

/** Downloads all matches. The server formats the lines, so the browser never parses a payload. */
export function ExportButton({ query, firstIndex, lastIndex, generation, onError }: ExportProps) {
  const [percent, setPercent] = useState<number>()
  const controller = useRef<AbortController>(undefined)
  useEffect(
    () => () => controller.current?.abort(new Error('The log was truncated, compacted or reopened.')),
    [generation],
  )
  const start = async () => {
    controller.current = new AbortController()
    const parts: Blob[] = []
    let skipped: string | undefined
    onError(undefined)
    try {
      for (let from = 0; from <= lastIndex; ) {
        setPercent(Math.floor((100 * Math.max(0, from - firstIndex)) / (lastIndex - firstIndex + 1)))
        const page: EntryPage<string> = await get(
          'export',
          { ...query, from, to: lastIndex },
          controller.current.signal,
        )
        if (page.next <= from) throw new Error('The log was truncated.')
        parts.push(new Blob([page.entries.map(line => `${line}\n`).join('')]))
        skipped ??= page.error
        from = page.next
      }
      download(parts, skipped === undefined ? 'entries.ndjson' : 'entries-incomplete.ndjson')
      if (skipped !== undefined) onError(`The export is incomplete. ${skipped}`)
    } catch (error) {
      if ((error as Error).name !== 'AbortError') onError(`Export failed. ${errorMessage(error)}`)
    }
    setPercent(undefined)
  }
  if (percent === undefined)
    return (
      <button type="button" disabled={lastIndex < firstIndex} onClick={start}>
        Export NDJSON
      </button>
    )
  return (
    <button type="button" onClick={() => controller.current?.abort()}>
      Cancel export ({percent}%)
    </button>
  )
}

function download(parts: Blob[], name: string): void {
  const href = URL.createObjectURL(new Blob(parts, { type: 'application/x-ndjson' }))
  Object.assign(document.createElement('a'), { href, download: name }).click()
  // There is no event for the start of a download.
  setTimeout(() => URL.revokeObjectURL(href), 60_000)
}
