import { useEffect, useRef, useState } from 'preact/hooks'
import type { SeekEffect } from '../../src/extensions/admin/consumer-changes.js'
import { errorMessage, request } from '../api.js'
import { Alert } from '../components.jsx'
import { formatCount, plural } from '../format.js'

interface SeekDialogProps {
  name: string
  initial: number
  /** Gets a description of the seek, if there was one. */
  onDone: (confirmation?: string) => void
}

/** Shows what the server says that a seek would skip or redeliver, before applying it. */
export function SeekDialog({ name, initial, onDone }: SeekDialogProps) {
  const dialog = useRef<HTMLDialogElement>(null)
  const [to, setTo] = useState(String(initial))
  const [{ preview, error }, setResult] = useState<{ preview?: SeekEffect & { to: string }; error?: string }>({})
  const [isSeeking, setSeeking] = useState(false)
  useEffect(() => dialog.current?.showModal(), [])
  const fail = (cause: unknown) => setResult({ error: errorMessage(cause) })
  const effect = preview?.to === to ? preview : undefined

  const showPreview = (event: Event) => {
    event.preventDefault()
    request<SeekEffect>('GET', 'seek', { consumer: name, to }).then(
      found => setResult({ preview: { ...found, to } }),
      fail,
    )
  }
  const confirm = () => {
    setSeeking(true)
    request<SeekEffect>('POST', 'seek', { consumer: name, to })
      .then(
        done => onDone(`${name} resumes at entry ${formatCount(done.nextIndex)}. ${describeSeek(done, 'done')}`),
        fail,
      )
      .finally(() => setSeeking(false))
  }
  const cancel = (
    <button type="button" onClick={() => onDone()}>
      Cancel
    </button>
  )
  // The summary takes the place of Continue, and its button appears below, without the focus. So neither a double click
  // nor a second Enter can confirm.
  return (
    <dialog ref={dialog} class="seek" onClose={() => onDone()} aria-label={`Seek ${name}`}>
      <form onSubmit={showPreview}>
        <h2>Seek {name}</h2>
        <label>
          Next entry (an index, start or end){' '}
          <input
            required
            pattern="[1-9][0-9]*|start|end"
            value={to}
            onInput={event => setTo(event.currentTarget.value)}
          />
        </label>
        {!effect && (
          <div class="controls">
            <button type="submit" class="primary">
              Continue
            </button>
            {cancel}
          </div>
        )}
      </form>
      <Alert>{error}</Alert>
      {effect && (
        <>
          <p class="warn effect" data-testid="effect" role="status">
            {[describeSeek(effect, 'planned'), ...effect.warnings].join(' ')}
          </p>
          <div class="controls">
            <button type="button" class="primary" disabled={isSeeking} onClick={confirm}>
              Confirm seek
            </button>
            {cancel}
          </div>
        </>
      )}
    </dialog>
  )
}

function describeSeek({ formerIndex, nextIndex }: SeekEffect, phase: 'planned' | 'done'): string {
  if (nextIndex === formerIndex) return 'No entry is skipped.'
  const [first, last] = [Math.min(nextIndex, formerIndex), Math.max(nextIndex, formerIndex) - 1]
  const isOne = first === last
  const entries = isOne
    ? `Entry ${formatCount(first)}`
    : `${plural(last - first + 1, 'entry', 'entries')} (${formatCount(first)} to ${formatCount(last)})`
  if (nextIndex < formerIndex) return `${entries} will be redelivered.`
  return `${entries} ${phase === 'planned' ? 'will be' : isOne ? 'was' : 'were'} skipped.`
}
