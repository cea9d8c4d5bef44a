import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks'
import type { SeekEffect } from '../../src/extensions/admin/consumer-changes.js'
import { errorMessage, request } from '../api.js'
import { Alert } from '../components.jsx'
import { formatCount, parseIndex, plural } from '../format.js'

interface SeekDialogProps {
  name: string
  initial: number
  writerState: string | undefined
  /** Gets the seek, if there was one. */
  onDone: (done?: SeekEffect) => void
}

/** Shows what the server says that a seek would skip or redeliver, before applying it. */
export function SeekDialog({ name, initial, writerState, onDone }: SeekDialogProps) {
  const dialog = useRef<HTMLDialogElement>(null)
  const summary = useRef<HTMLParagraphElement>(null)
  const field = useRef<HTMLInputElement>(null)
  const [text, setText] = useState(String(initial))
  const to = String(parseIndex(text.trim()) ?? text.trim())
  const [{ preview, error }, setResult] = useState<{ preview?: SeekEffect & { to: string }; error?: string }>({})
  const [isSeeking, setSeeking] = useState(false)
  useEffect(() => dialog.current?.showModal(), [])
  const fail = (cause: unknown) => setResult({ error: errorMessage(cause) })
  const effect = preview?.to === to ? preview : undefined
  // The button that had the focus is gone once the summary appears or disappears.
  useLayoutEffect(() => (effect ? summary : field).current?.focus(), [effect])
  useEffect(() => {
    if (writerState === 'closed' || writerState === 'crashed') setResult(({ preview }) => ({ preview }))
  }, [writerState])

  const showPreview = (event: Event) => {
    event.preventDefault()
    request<SeekEffect>('GET', 'seek', { consumer: name, to }).then(
      found => setResult({ preview: { ...found, to } }),
      fail,
    )
  }
  const confirm = ({ formerIndex, nextIndex }: SeekEffect) => {
    setSeeking(true)
    request<SeekEffect>('POST', 'seek', { consumer: name, to, formerIndex, nextIndex })
      .then(onDone, fail)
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
            ref={field}
            required
            pattern=" *([1-9][0-9]*|[1-9][0-9]{0,2}(,[0-9]{3})+|start|end) *"
            value={text}
            onInput={event => setText(event.currentTarget.value)}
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
          <p ref={summary} tabIndex={-1} class="warn effect" data-testid="effect" role="status">
            {[describeSeek(effect, 'planned'), ...effect.warnings].join(' ')}
          </p>
          <div class="controls">
            <button type="button" class="primary" disabled={isSeeking} onClick={() => confirm(effect)}>
              Confirm seek
            </button>
            {cancel}
          </div>
        </>
      )}
    </dialog>
  )
}

export function describeSeek({ formerIndex, nextIndex }: SeekEffect, phase: 'planned' | 'done'): string {
  if (nextIndex === formerIndex) return 'No entry is skipped.'
  const [first, last] = [Math.min(nextIndex, formerIndex), Math.max(nextIndex, formerIndex) - 1]
  const isOne = first === last
  const entries = isOne
    ? `Entry ${formatCount(first)}`
    : `${plural(last - first + 1, 'entry', 'entries')} (${formatCount(first)} to ${formatCount(last)})`
  if (nextIndex < formerIndex) return `${entries} will be redelivered.`
  return `${entries} ${phase === 'planned' ? 'will be' : isOne ? 'was' : 'were'} skipped.`
}
