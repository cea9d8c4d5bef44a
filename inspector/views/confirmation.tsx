import { useEffect, useRef } from 'preact/hooks'

/** Says that a change was made. It takes the focus, because the button that has opened the dialog may be gone. */
export function Confirmation({ text }: { text: string }) {
  const notice = useRef<HTMLParagraphElement>(null)
  useEffect(() => notice.current?.focus(), [text])
  return (
    <p ref={notice} tabIndex={-1} class="notice good" data-testid="confirmation" role="status">
      {text}
    </p>
  )
}
