import { useEffect, useLayoutEffect, useReducer, useState } from 'preact/hooks'
import { errorMessage, get } from '../api.js'
import { Alert, KeyLink } from '../components.jsx'
import { formatCount, formatTime } from '../format.js'
import { preferences } from '../preferences.js'
import { viewUrl } from '../route.js'
import type { KeyPage, ViewProps } from '../types.js'

/** Each page scans the key index, so it is loaded on request and does not follow the log. */
export function Keys({ state: { generation }, params }: ViewProps) {
  const prefix = params.get('prefix') ?? ''
  const after = params.get('after') ?? ''
  const [draft, setDraft] = useState(prefix)
  const [searches, search] = useReducer<number, void>(count => count + 1, 0)
  const [{ page, error }, setResult] = useState<{ page?: KeyPage; error?: string }>({})
  useLayoutEffect(() => setDraft(prefix), [prefix])
  useEffect(() => {
    const controller = new AbortController()
    setResult({})
    get<KeyPage>('keys', { prefix, after }, controller.signal).then(
      page => setResult({ page }),
      cause => controller.signal.aborted || setResult({ error: errorMessage(cause) }),
    )
    return () => controller.abort()
  }, [prefix, after, generation, searches])
  const submit = (event: Event) => {
    event.preventDefault()
    if (draft === prefix && after === '') search()
    else location.assign(viewUrl('keys', { prefix: draft, after: '' }))
  }
  const open = (target: string) => location.assign(viewUrl('keys', { after: target }))
  const openPrevious = () =>
    get<{ after: string }>('previous-keys', { prefix, after }).then(
      previous => open(previous.after),
      cause => setResult({ page, error: errorMessage(cause) }),
    )
  const pageButton = (label: string, isEnabled: boolean, onClick: () => void) => (
    <button type="button" disabled={!isEnabled} onClick={onClick}>
      {label}
    </button>
  )
  return (
    <>
      <form class="controls query" onSubmit={submit}>
        <input
          id="prefix"
          aria-label="Key prefix"
          placeholder="Key prefix, such as order-"
          spellcheck={false}
          autocomplete="off"
          value={draft}
          onInput={event => setDraft(event.currentTarget.value)}
        />
        <button type="submit" class="primary">
          Search
        </button>
        <span class="spacer" />
        <span class="controls">
          {pageButton('First', after !== '', () => open(''))}
          {pageButton('Previous', after !== '', openPrevious)}
          {pageButton('Next', page?.next !== undefined && page.next !== after, () => open(page!.next!))}
        </span>
      </form>
      <Alert>{error}</Alert>
      {page === undefined ? (
        error === undefined && <p class="card empty">Loading…</p>
      ) : page.keys.length > 0 ? (
        <KeyTable keys={page.keys} />
      ) : (
        <p class="card empty">
          {after ? 'No more keys.' : prefix ? `No key starts with "${prefix}".` : 'This log has no keys.'}
        </p>
      )}
      <p class="dim" data-testid="deleted-keys">
        A deleted key is not listed.{' '}
        {prefix === '' ? (
          'To see its history, search for the whole key.'
        ) : (
          <>
            If you are looking for one, open the history of <KeyLink entry={{ key: prefix }} />.
          </>
        )}
      </p>
    </>
  )
}

function KeyTable({ keys }: Pick<KeyPage, 'keys'>) {
  return (
    <div class="card scroll key-list">
      <table aria-label="Keys">
        <thead>
          <tr>
            <th>Key</th>
            <th class="numeric">Version</th>
            <th class="numeric">Last index</th>
            <th>Last entry ({preferences.zone})</th>
          </tr>
        </thead>
        <tbody>
          {keys.map(row => (
            <tr key={row.key}>
              <th scope="row">
                <KeyLink entry={{ key: row.key }} />
              </th>
              {'error' in row ? (
                <td colSpan={3} class="bad">
                  {row.error}
                </td>
              ) : (
                <>
                  <td class="numeric">{formatCount(row.version)}</td>
                  <td class="numeric">{formatCount(row.index)}</td>
                  <td class="dim time">{formatTime(row.timestamp)}</td>
                </>
              )}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  )
}
