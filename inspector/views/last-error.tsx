import { formatCount, formatTime } from '../format.js'
import { entriesUrl } from '../route.js'
import type { Consumer } from '../types.js'

interface LastErrorProps {
  consumer: Consumer
  /** Undefined if changes are allowed. */
  readOnlyReason: string | undefined
  /** Whether the page is served by the service, which must then keep running. */
  isEmbedded: boolean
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
        A seek has skipped the entry that failed. {startText(props)} to resume at entry{' '}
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

function startText({ isEmbedded }: LastErrorProps): string {
  return isEmbedded ? 'Run the consumer again' : 'Start the service'
}

function NextStep(props: LastErrorProps) {
  const { consumer, readOnlyReason, isEmbedded, onIsolate, onSkip } = props
  const { step, state, checkpointIndex, failedIndex, lastFailedIndex, isConcurrent } = consumer
  if (failedIndex === undefined) return null
  if (step === 'restart')
    return (
      <p class="warn">
        {startText(props)}. The handler gets these entries one at a time, so its next error names the entry.
      </p>
    )
  if (step === 'isolate') {
    if (readOnlyReason !== undefined)
      return <p class="dim">The handler got them in one call. An inspector that allows changes can find the entry.</p>
    const stop = isEmbedded ? (state === 'stopped' ? '' : 'stop the consumer, ') : 'stop the service, '
    return (
      <>
        <p class="dim">
          The handler got them in one call. To find the entry, {stop}press "Find the entry", and{' '}
          {startText(props).toLowerCase()}. That skips nothing, but the entries of that call before the failing one are
          delivered again.
        </p>
        <button type="button" onClick={onIsolate}>
          Find the entry
        </button>
      </>
    )
  }
  if (isConcurrent)
    return (
      <p class="dim">
        It runs with concurrency, so a seek would also skip entries of other keys. Fix the cause of the error. To give
        up only this entry, have onError return 'skip' or 'dead-letter' for index {failedIndex}.
      </p>
    )
  if (step !== 'skip') return null
  if (checkpointIndex + 1 < failedIndex)
    return (
      <p class="dim">
        It resumes at entry {formatCount(checkpointIndex + 1)}, so a seek past the failure would skip other entries too.{' '}
        {startText(props)} to deliver those first.
      </p>
    )
  if (readOnlyReason !== undefined) return null
  return (
    <div>
      <button type="button" onClick={() => onSkip(lastFailedIndex ?? failedIndex)}>
        {lastFailedIndex === undefined ? `Skip entry ${formatCount(failedIndex)}…` : 'Skip their batch…'}
      </button>
    </div>
  )
}
