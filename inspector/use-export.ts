import { useEffect, useRef, useState } from 'preact/hooks'
import { errorMessage, get } from './api.js'
import { formatCount, plural } from './format.js'
import type { EntryPage, EntryQuery, Exporter, ExportOutcome, ExportRequest } from './types.js'

/** Downloads all matches. It belongs to the app, so that an export continues when the user opens another view. */
export function useExport(generation: string | undefined): Exporter {
  const [percent, setPercent] = useState<number>()
  const [outcome, setOutcome] = useState<ExportOutcome>()
  const exported = useRef<EntryQuery>(undefined)
  const controller = useRef<AbortController>(undefined)
  useEffect(
    () => () => controller.current?.abort(new Error('The log was truncated, compacted or reopened.')),
    [generation],
  )
  const start = async (request: ExportRequest) => {
    controller.current = new AbortController()
    exported.current = request.query
    setOutcome(undefined)
    addEventListener('beforeunload', askBeforeLeaving)
    try {
      setOutcome(await exportMatches(request, setPercent, controller.current.signal))
    } catch (error) {
      if ((error as Error).name !== 'AbortError')
        setOutcome({ text: `Export failed. ${errorMessage(error)}`, isComplete: false })
    }
    removeEventListener('beforeunload', askBeforeLeaving)
    setPercent(undefined)
  }
  const dismiss = () => setOutcome(undefined)
  const showQuery = (query: EntryQuery) => {
    if ((['filter', 'search', 'key'] as const).some(name => query[name] !== exported.current?.[name])) dismiss()
  }
  return { percent, outcome, start, cancel: () => controller.current?.abort(), dismiss, showQuery }
}

function askBeforeLeaving(event: Event): void {
  event.preventDefault()
}

/** The server formats the lines, so the browser never parses a payload. */
async function exportMatches(
  { query, firstIndex, lastIndex, listed }: ExportRequest,
  onProgress: (percent: number) => void,
  signal: AbortSignal,
): Promise<ExportOutcome> {
  const parts: Blob[] = []
  let count = 0
  let skipped: string | undefined
  for (let from = 0; from <= lastIndex; ) {
    onProgress(Math.floor((100 * Math.max(0, from - firstIndex)) / (lastIndex - firstIndex + 1)))
    const page: EntryPage<string> = await get('export', { ...query, from, to: lastIndex }, signal)
    if (page.next <= from) throw new Error('The log was truncated.')
    parts.push(new Blob([page.entries.map(line => `${line}\n`).join('')]))
    count += page.entries.length
    skipped ??= page.error
    from = page.next
  }
  download(parts, skipped === undefined ? 'entries.ndjson' : 'entries-incomplete.ndjson')

  const sentences = [`Exported ${plural(count, 'entry', 'entries')}.`]
  if (listed !== undefined && listed !== count)
    sentences.push(`An export searches the whole log, while the list had only ${formatCount(listed)} of the matches.`)
  if (skipped !== undefined) sentences.push(`The export is incomplete. ${skipped}`)
  return { text: sentences.join(' '), isComplete: skipped === undefined }
}

function download(parts: Blob[], name: string): void {
  const href = URL.createObjectURL(new Blob(parts, { type: 'application/x-ndjson' }))
  Object.assign(document.createElement('a'), { href, download: name }).click()
  // There is no event for the start of a download.
  setTimeout(() => URL.revokeObjectURL(href), 60_000)
}
