import { WalError } from './errors.js'
import type { EntryMetadata } from './types/entries.js'

const UNDO_ADVICE =
  "needs the option 'undo'. Subtract the old record there. If the view only overwrites records by their ids, pass"
const WITHOUT_UNDO = {
  'scanLog()': `${UNDO_ADVICE} "undo: state => state".`,
  'readModel()': `${UNDO_ADVICE} "undo() {}".`,
  'projectToPostgres()': `${UNDO_ADVICE} "async undo() {}".`,
  'project()':
    "needs the option 'handlesCorrections'. Let apply() subtract the old record, which is entry.replaces, and then pass true.",
}

/** What decides whether a view can take a record back. */
interface UndoingView {
  readonly call: keyof typeof WITHOUT_UNDO
  readonly hasUndo: boolean
  readonly from: 'start' | undefined
  /** The log's first index. */
  readonly firstIndex: number
}

/**
 * Throws unless the view has counted the record that a correction replaces, and can subtract it.
 *
 * No view stores where it has started. But a log that has deleted entries takes no new records with `newestBy`, so a view
 * that starts late meets such a correction in its first run, while it still has the option `from`.
 *
 * A view still subtracts a record that it has never counted if it has skipped that record in a gap of a repair, if its position
 * was set by hand, or if it is built while compact() has erased only the first versions of a deleted key.
 */
export function assertCanUndo({ call, hasUndo, from, firstIndex }: UndoingView, correction: EntryMetadata): void {
  const { index, replacesIndex } = correction
  if (from === 'start' && replacesIndex! < firstIndex) {
    const message = `Entry ${index} replaces entry ${replacesIndex}, which the log has deleted, so a view with from: 'start' may never have counted it. Pipe the entries into a new log with 'uniqueBy' and 'newestBy', and build the view there. Only if the view began at entry 1, or only overwrites records by their ids, remove 'from'.`
    throw new WalError('WAL_UNSUPPORTED', message, { index })
  }
  if (!hasUndo)
    throw new WalError('WAL_UNSUPPORTED', `Entry ${index} replaces a record, so ${call} ${WITHOUT_UNDO[call]}`, {
      index,
    })
}
