import { formatCount, formatTime } from '../format.js'
import { entriesUrl } from '../route.js'
import type { Consumer } from '../types.js'

interface LastErrorProps {
  consumer: Consumer
  allowChanges: boolean
  onIsolate: () => void
  onSkip: (index: number) => void
}

/** A consumer's error, the entries that can have caused it, and the next step. */
export function LastError(props: LastErrorProps) {
  const { error, state, step, checkpointIndex, failedIndex, lastFailedIndex, since } = props.consumer
  if (error === undefined) return null
  if (step === 'passed')
    return (
      <p class="dim">
        A seek has skipped the entry that failed. Start the service to resume at entry{' '}
        {formatCount(checkpointIndex + 1)}.
      </p>
    )
  return (
    <>
      <div class="bad message">{error}</div>
      {(state === 'idle' || state === 'unknown') && <span class="dim">It was retrying when it ended. </span>}
      {failedIndex !== undefined && (
        <a href={entriesUrl({ index: failedIndex })}>
          {lastFailedIndex === undefined
            ? `Entry ${formatCount(failedIndex)}`
            : `One of the entries ${formatCount(failedIndex)} to ${formatCount(lastFailedIndex)}`}
        </a>
      )}
      {since !== undefined && <span class="dim"> since {formatTime(since)}</span>}
      <NextStep {...props} />
    </>
  )
}

function NextStep({
  consumer: { step, failedIndex, lastFailedIndex },
  allowChanges,
  onIsolate,
  onSkip,
}: LastErrorProps) {
  if (step === 'restart')
    return (
      <p class="warn">
        Start the service. The handler gets these entries one at a time, so its next error names the entry.
      </p>
    )
  if (step === 'isolate')
    return (
      <>
        <p class="dim">
          The handler got them in one call. To find the entry, stop the service,{' '}
          {!allowChanges && 'restart the inspector with --allow-changes, '}
          press "Find the entry", and start the service. That skips nothing, but the entries of that call before the
          failing one are delivered again.
        </p>
        {allowChanges && (
          <button type="button" onClick={onIsolate}>
            Find the entry
          </button>
        )}
      </>
    )
  if (step !== 'skip' || !allowChanges) return null
  return (
    <div>
      <button type="button" onClick={() => onSkip(lastFailedIndex ?? failedIndex!)}>
        {lastFailedIndex === undefined ? `Skip entry ${formatCount(failedIndex)}…` : 'Skip their batch…'}
      </button>
    </div>
  )
}
