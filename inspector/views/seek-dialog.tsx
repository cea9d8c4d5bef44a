import { useState } from 'preact/hooks'
import type { SeekEffect } from '../../src/extensions/admin/consumer-changes.js'
import { change, get } from '../api.js'
import { formatCount, parseIndex, plural } from '../format.js'
import { ChangeDialog, type Plan } from './change-dialog.jsx'

interface SeekDialogProps {
  name: string
  initial: number
  writerState: string | undefined
  onSeek: (done: SeekEffect) => void
  onClose: () => void
}

export function SeekDialog({ name, initial, writerState, onSeek, onClose }: SeekDialogProps) {
  const [text, setText] = useState(String(initial))
  const to = String(parseIndex(text.trim()) ?? text.trim())
  const plan = async (): Promise<Plan> => {
    const effect = await get<SeekEffect>('seek', { consumer: name, to })
    const { formerIndex, nextIndex, warnings } = effect
    return {
      summary: [describeSeek(effect, 'planned'), ...warnings].join(' '),
      apply: () => change<SeekEffect>('seek', { consumer: name, to, formerIndex, nextIndex }).then(onSeek),
    }
  }
  return (
    <ChangeDialog title={`Seek ${name}`} confirmLabel="Confirm seek" input={to} {...{ writerState, plan, onClose }}>
      <label>
        Next entry (an index, start or end){' '}
        <input
          required
          pattern=" *([1-9][0-9]*|[1-9][0-9]{0,2}(,[0-9]{3})+|start|end) *"
          value={text}
          onInput={event => setText(event.currentTarget.value)}
        />
      </label>
    </ChangeDialog>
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
