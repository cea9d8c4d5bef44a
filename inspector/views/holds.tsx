import { useState } from 'preact/hooks'
import type { HoldReport } from '../../src/log/hold-advice.js'
import { Alert } from '../components.jsx'
import { formatCount } from '../format.js'
import type { State } from '../types.js'
import { DeleteDialog, TrimDialog } from './freeing-dialogs.jsx'
import { useHolds } from './use-holds.js'

/** Who keeps the log's entries, and what frees a full log. */
export function Holds({ state }: { state: State }) {
  const { full, readOnlyReason } = state
  const { holds, error, reload } = useHolds(state)
  const [deleting, setDeleting] = useState<string>()
  const [isTrimming, setTrimming] = useState(false)
  const close = () => {
    setDeleting(undefined)
    setTrimming(false)
    reload()
  }
  const blocking = holds?.filter(hold => keepsLogFull(hold, state))
  return (
    <>
      <Alert>{error}</Alert>
      {full && (
        <section class="card">
          <h2>What frees the log</h2>
          <p data-testid="next-step">{nextStep(state, blocking)}</p>
          {readOnlyReason && <p class="dim">{readOnlyReason}</p>}
          {!readOnlyReason && state.canTrim && full.cause === 'disk' && (
            <button type="button" onClick={() => setTrimming(true)}>
              Delete old segments…
            </button>
          )}
        </section>
      )}
      {holds !== undefined && holds.length > 0 && (
        <div class="card scroll">
          <table class="stacking" aria-label="Holds">
            <thead>
              <tr>
                <th>Held by</th>
                <th class="numeric">From entry</th>
                <th>What releases the entries</th>
                {!readOnlyReason && <th class="numeric">Actions</th>}
              </tr>
            </thead>
            <tbody>
              {holds.map(hold => (
                <tr key={hold.label} data-testid={`hold-${hold.name}`}>
                  <th scope="row">
                    {hold.label} {blocking?.includes(hold) && <span class="badge bad">keeps the log full</span>}
                  </th>
                  <td class="numeric" data-label="From entry">
                    {formatCount(hold.from)}
                  </td>
                  <td>{hold.step}</td>
                  {!readOnlyReason && (
                    <td class="numeric">
                      {canDelete(hold, state) && (
                        <button type="button" aria-label={`Delete ${hold.name}`} onClick={() => setDeleting(hold.name)}>
                          Delete…
                        </button>
                      )}
                    </td>
                  )}
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
      {deleting !== undefined && <DeleteDialog name={deleting} state={state} onClose={close} />}
      {isTrimming && <TrimDialog state={state} onClose={close} />}
    </>
  )
}

/** Segments are deleted whole and oldest first, so the readers of that one hold all the space. */
function keepsLogFull({ from, pausesLog }: HoldReport, { full, segments }: State): boolean {
  return full !== undefined && (pausesLog || full.cause === 'disk') && from <= (segments?.[0]?.lastIndex ?? 0)
}

/** A running writer keeps a listed name that has no checkpoint for as long as its options list it. */
function canDelete({ name, kind }: HoldReport, { isWriter, consumers = [] }: State): boolean {
  return (kind === 'consumer' || kind === 'shipper') && (!isWriter || consumers.some(known => known.name === name))
}

function nextStep({ full, segments = [] }: State, blocking: HoldReport[] | undefined): string {
  const { cause, isStopped } = full!
  const then = isStopped ? 'Then start the service.' : 'Writes then resume by themselves.'
  const freeSpace = 'Free space outside the log, or enlarge the volume, but delete no file of the log by hand.'
  const first = cause === 'disk' ? `${freeSpace} ` : ''
  if (segments.length === 0) return `Get the slowest reader under Consumers running, or raise the limit. ${then}`
  if (blocking === undefined) return first
  if (blocking.length > 0) {
    const names = blocking.map(({ label }) => label).join(' and ')
    const other = cause === 'disk' ? '' : ' You can also raise retention.maxBytes.'
    return `${first}The oldest segment is held by ${names}, so it cannot be deleted. The table says what releases it.${other} ${then}`
  }
  if (cause === 'disk')
    return `${first}No reader holds the oldest segment, so you can also delete old segments, or set a retention.maxBytes that fits the disk. ${then}`
  return `No stored checkpoint holds the oldest segment.${isStopped ? ' Start the service. At retention.maxBytes, it deletes that segment itself.' : ''}`
}
