import type { ComponentChildren } from 'preact'
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks'
import { type Refusal, refusalOf } from '../api.js'
import { Alert } from '../components.jsx'

/** What the server says that a change would do. `apply` carries that state, and is absent if there is nothing to do. */
export interface Plan {
  summary: string
  apply: (() => Promise<unknown>) | undefined
}

interface ChangeDialogProps {
  title: string
  confirmLabel: string
  /** The value of the fields in `children`. A plan applies only to the value that it was made for. */
  input?: string
  children: ComponentChildren
  writerState: string | undefined
  plan: () => Promise<Plan>
  onClose: () => void
}

/** Shows the summary of a change before applying it. */
export function ChangeDialog({ title, confirmLabel, input, children, writerState, plan, onClose }: ChangeDialogProps) {
  const dialog = useRef<HTMLDialogElement>(null)
  const [{ planned, error }, setResult] = useState<{ planned?: Plan & { input?: string }; error?: Refusal }>({})
  const [isApplying, setApplying] = useState(false)
  const current = planned?.input === input ? planned : undefined
  useLayoutEffect(() => dialog.current!.showModal(), [])
  // The button that had the focus is gone once the summary appears or disappears.
  useLayoutEffect(
    () => dialog.current!.querySelector<HTMLElement>(current ? '.effect' : 'input, button')!.focus(),
    [current],
  )
  useEffect(() => {
    if (error?.isBusy && (writerState === 'closed' || writerState === 'crashed')) setResult({})
  }, [writerState])
  // Unlike the removal of the element, this returns the focus to the button that has opened it.
  const close = () => dialog.current?.close()
  const fail = (cause: unknown) => setResult({ error: refusalOf(cause) })

  const showSummary = (event: Event) => {
    event.preventDefault()
    plan().then(found => setResult({ planned: { ...found, input } }), fail)
  }
  const confirm = () => {
    setApplying(true)
    current!.apply!()
      .then(close, fail)
      .finally(() => setApplying(false))
  }
  const cancel = (
    <button type="button" onClick={close}>
      Cancel
    </button>
  )
  // The summary takes the place of Continue, and its button appears below, without the focus. So neither a double click
  // nor a second Enter can confirm.
  return (
    <dialog ref={dialog} class="change" onClose={onClose} aria-label={title}>
      <form onSubmit={showSummary}>
        <h2>{title}</h2>
        {children}
        {!current && (
          <div class="controls">
            <button type="submit" class="primary">
              Continue
            </button>
            {cancel}
          </div>
        )}
      </form>
      <Alert>{error?.message}</Alert>
      {current && (
        <>
          <p tabIndex={-1} class="warn effect" data-testid="effect" role="status">
            {current.summary}
          </p>
          <div class="controls">
            <button type="button" class="primary" disabled={isApplying || !current.apply} onClick={confirm}>
              {confirmLabel}
            </button>
            {cancel}
          </div>
        </>
      )}
    </dialog>
  )
}
