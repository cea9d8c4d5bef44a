import { useEffect, useRef, useState } from 'preact/hooks'
import { errorMessage, request } from '../api.js'
import { formatCount, plural } from '../format.js'
import type { Consumer, State } from '../types.js'

interface SeekDialogProps {
  consumer: Consumer
  state: State
  onDone: () => void
}

/** Shows which entries a seek would skip or redeliver before applying it. */
export function SeekDialog({ consumer, state, onDone }: SeekDialogProps) {
  const dialog = useRef<HTMLDialogElement>(null)
  const [to, setTo] = useState(String(consumer.checkpointIndex + 1))
  const [isConfirming, setConfirming] = useState(false)
  const [error, setError] = useState<string>()
  useEffect(() => dialog.current?.showModal(), [])
  const submit = async (event: Event) => {
    event.preventDefault()
    if (!isConfirming) return setConfirming(true)
    try {
      await request('POST', 'seek', { consumer: consumer.name, to: to.trim() })
      onDone()
    } catch (reason) {
      setError(errorMessage(reason))
    }
  }
  return (
    <dialog ref={dialog} onClose={onDone} aria-label={`Seek ${consumer.name}`}>
      <form onSubmit={submit}>
        <h2>Seek {consumer.name}</h2>
        <label>
          Next entry (an index, start or end){' '}
          <input
            required
            pattern="[1-9][0-9]*|start|end"
            value={to}
            disabled={isConfirming}
            onInput={event => setTo(event.currentTarget.value)}
          />
        </label>
        {isConfirming && <p class="warn">{describeSeek(consumer.checkpointIndex + 1, to.trim(), state)}</p>}
        {error && <p class="bad">{error}</p>}
        <div class="controls">
          <button type="submit" class="primary">
            {isConfirming ? 'Confirm seek' : 'Continue'}
          </button>
          <button type="button" onClick={onDone}>
            Cancel
          </button>
        </div>
      </form>
    </dialog>
  )
}

function describeSeek(next: number, target: string, { firstIndex = 1, committedIndex = 0 }: State): string {
  const to = target === 'start' ? firstIndex : target === 'end' ? committedIndex + 1 : Number(target)
  if (to === next) return 'The checkpoint will not change.'
  const range = `${formatCount(Math.min(to, next))} to ${formatCount(Math.max(to, next) - 1)}`
  return `${plural(Math.abs(to - next), 'entry', 'entries')} (${range}) will be ${to < next ? 'redelivered' : 'skipped'}.`
}
