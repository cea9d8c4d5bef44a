import { useState } from 'preact/hooks'
import type { Backlog } from '../../src/extensions/admin/consumer-changes.js'
import type { TrimReport } from '../../src/extensions/admin/trim.js'
import { change, get } from '../api.js'
import { formatBytes, formatCount, plural } from '../format.js'
import type { State } from '../types.js'
import { ChangeDialog, type Plan } from './change-dialog.jsx'

const MIB = 1 << 20

/** A sentence that says what was done, and what it is about. */
export interface Done {
  text: string
  deletedName?: string
  /** The listed name that still holds the entries. */
  listedName?: string
  firstIndex?: number
}

interface DialogProps {
  state: State
  onDone: (done: Done) => void
  onClose: () => void
}

/**
 * The listed name that would take the place of a deleted hold. The command deletes that name together with a consumer,
 * but not with the hold of a follower's view, which several directories can have.
 */
function remainingName(
  name: string,
  listed: readonly string[],
  { isWriter, consumers = [] }: State,
): string | undefined {
  const marks = consumers.filter(({ holdKind }) => holdKind === 'follower-view').map(mark => mark.name)
  const viewOfMark = (mark: string) => mark.slice(0, mark.lastIndexOf('.'))
  const isMark = marks.includes(name)
  const reader = isMark ? viewOfMark(name) : name
  const hasOtherDirectory = marks.some(other => other !== name && viewOfMark(other) === reader)
  return listed.includes(reader) && !hasOtherDirectory && (isMark || isWriter) ? reader : undefined
}

export function DeleteDialog({ name, state, onDone, onClose }: DialogProps & { name: string }) {
  const plan = async (): Promise<Plan> => {
    const { firstIndex, lastIndex, finished, listed } = await get<Backlog & { listed: string[] }>('delete', {
      consumer: name,
    })
    const listedName = remainingName(name, listed, state)
    const remaining = `The name '${listedName}' holds every entry for as long as retention.holdForConsumers lists it. Remove it there, and ${state.isWriter ? 'restart' : 'start'} the service.`
    const deleted = `${name} was deleted.`
    const done = listedName ? { text: `${deleted} ${remaining}`, listedName } : { text: deleted, deletedName: name }
    const released = `It then no longer holds the entries from ${formatCount(firstIndex)} on, including any that are appended after this summary.`
    const backlog = plural(Math.max(0, lastIndex - firstIndex + 1 - finished), 'entry', 'entries')
    return {
      summary: `${name} will be deleted with ${backlog} unprocessed. ${listedName ? `That frees nothing. ${remaining}` : released}`,
      apply: () => change('delete', { consumer: name, firstIndex }).then(() => onDone(done)),
    }
  }
  return (
    <ChangeDialog
      title={`Delete ${name}`}
      confirmLabel="Confirm deletion"
      writerState={state.writer?.state}
      {...{ plan, onClose }}
    >
      <p>
        Delete it only if it will never run again. If retention.holdForConsumers lists it, also remove it there before
        the next start of the service.
      </p>
      {state.consumers?.some(known => known.name === name && known.isView) && (
        <p class="warn">
          This deletes only the hold of the view, and not its data. Once the log has deleted entries that the view
          lacks, the view can neither catch up nor be rebuilt without a backup of the log.
        </p>
      )}
    </ChangeDialog>
  )
}

export function TrimDialog({ state, onDone, onClose }: DialogProps) {
  const [input, setInput] = useState(String(Math.floor((state.stats?.usedBytes ?? 0) / 2 / MIB)))
  const trim = async (before: number) => {
    const { removedSegments, freedBytes, firstIndex } = await change<TrimReport>('trim', { before })
    const deleted = `${plural(removedSegments, 'segment')} (${formatBytes(freedBytes)})`
    onDone({ text: `Deleted ${deleted}. The log now starts at entry ${formatCount(firstIndex)}.`, firstIndex })
  }
  const plan = async (): Promise<Plan> => {
    const report = await get<TrimReport>('trim', { keepBytes: Math.floor(Number(input) * MIB) })
    const { firstIndex, removedSegments, freedBytes, consumers } = report
    const effect =
      removedSegments === 0
        ? 'No segment can be deleted.'
        : `${plural(removedSegments, 'segment')} (${formatBytes(freedBytes)}) will be deleted, with all entries before ${formatCount(firstIndex)}.`
    return {
      summary: consumers.length === 0 ? effect : `${effect} The rest is held for ${consumers.join(', ')}.`,
      apply: removedSegments === 0 ? undefined : () => trim(firstIndex),
    }
  }
  return (
    <ChangeDialog
      title="Delete old segments"
      confirmLabel="Confirm deletion"
      writerState={state.writer?.state}
      {...{ input, plan, onClose }}
    >
      <p>
        Held entries and the newest segment are kept. The others are gone for good, so take a backup first. Do not do
        this if your program keeps snapshots outside the log.
      </p>
      <label>
        MiB to keep{' '}
        <input
          required
          type="number"
          min="0"
          step="any"
          value={input}
          onInput={event => setInput(event.currentTarget.value)}
        />
      </label>
    </ChangeDialog>
  )
}
